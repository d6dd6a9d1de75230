package routing

import (
	"context"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestCommitThatWaits makes a commit wait for a missing synchronous standby. No other session may see that
// commit on any server, or be blocked by it.
func TestCommitThatWaits(t *testing.T) {
	f := newFixture(t, counterTables)
	// setup-sql must not wait for the standby.
	must(t, f.Primary().Exec(t.Context(), "postgres", "ALTER ROLE postgres SET synchronous_commit = local"))
	must(t, f.Primary().SetSynchronous(t.Context(), "gone"))
	p := f.start(t, proxytest.Options{Balance: "mode: statement", Weights: map[string]int{"h2": 1, "h3": 1}, Health: quick})
	reader, writer := connect(t, p), connect(t, p)
	want := func(sql, value string) {
		t.Helper()
		if got, err := queryValue(t.Context(), reader, simple, "", sql); err != nil || got != value {
			t.Errorf("%s: got %q, %v, want %q", sql, got, err, value)
		}
	}
	want("SET synchronous_commit = local", "")
	want("SELECT n FROM counter", "0")
	var g errgroup.Group
	g.Go(func() error {
		_, err := queryValue(t.Context(), writer, simple, "", "UPDATE counter SET n = 1")
		return err
	})
	await.Until(t, "the standbys have it", func(ctx context.Context) error {
		n, err := f.Server("h2").QueryValue(ctx, "app", "SELECT n FROM counter")
		must(t, err)
		return await.Equal(n, "1")
	})
	for range 20 {
		want("SELECT n FROM counter", "0")
		want("INSERT INTO note VALUES (1, 1)", "")
		want("BEGIN", "")
		want("INSERT INTO note VALUES (1, 1)", "")
		want("COMMIT", "")
	}
	must(t, f.Primary().SetSynchronous(t.Context(), ""))
	must(t, g.Wait())
	want("SELECT n FROM counter", "1")
}
