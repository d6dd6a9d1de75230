package routing

import (
	"context"
	"strconv"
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

// TestSteadySynchronousWrites checks that the standbys get the reads of a table that always has a synchronous commit in
// progress, and that no session sees its counter go back.
func TestSteadySynchronousWrites(t *testing.T) {
	f := newFixture(t, counterTables)
	must(t, f.Primary().SetSynchronous(t.Context(), "ANY 1 (h2, h3)"))
	p := f.start(t, proxytest.Options{Weights: map[string]int{"h2": 1, "h3": 1}, Health: quick})
	ctx, stop := context.WithCancel(t.Context())
	var writers errgroup.Group
	for range 4 { // They queue for the same row, so one of them is always in progress.
		writer := connect(t, p)
		writers.Go(func() (err error) {
			for ctx.Err() == nil && err == nil {
				_, err = queryValue(t.Context(), writer, simple, "", "UPDATE counter SET n = n + 1 WHERE pg_sleep(0.002) IS NOT NULL")
			}
			return err
		})
	}
	defer func() {
		stop()
		must(t, writers.Wait())
	}()
	reader, last := connect(t, p), 0
	read := func(sql string) {
		text, err := queryValue(t.Context(), reader, simple, "", sql)
		must(t, err)
		n, err := strconv.Atoi(text)
		must(t, err)
		if n < last {
			t.Fatalf("the counter went from %d to %d", last, n)
		}
		last = n
	}
	await.True(t, "the standbys run 18 of 20 reads", func() bool {
		f.count(t)
		for range 20 {
			read("SELECT n FROM counter /* steady */")
		}
		read("SELECT n FROM counter /* pgproxy: primary */")
		return last > 100 && f.count(t, "/* steady */")[0]["h1"] <= 2
	})
}
