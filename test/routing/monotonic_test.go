package routing

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

const counterTables = `CREATE TABLE counter (n int NOT NULL); INSERT INTO counter VALUES (0);
	CREATE TABLE note (reader int, n int)`

// TestCounterNeverGoesBack checks monotonic reads. While one session increments a counter, no other session
// may see it decrease, whichever servers it reads from.
func TestCounterNeverGoesBack(t *testing.T) {
	f := newFixture(t, counterTables)
	each := 1000 // increments in each of the five phases
	if testing.Short() {
		each = 200
	}
	for _, c := range []struct {
		name, consistency string
		weights           map[string]int
	}{
		{"the standbys read", "cluster", map[string]int{"h1": 0, "h2": 1, "h3": 1}},
		{"the primary reads too", "user", map[string]int{"h1": 1, "h2": 1, "h3": 1}},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := f.start(t, proxytest.Options{
				// With this max_lag, pgproxy stops using a paused standby and returns to it later.
				Balance: "max_lag: 300ms, consistency: " + c.consistency, Weights: c.weights, Health: quick,
			})
			seen := f.watch(t, p, func(t *testing.T, n int) {
				switch n {
				case each:
					f.pause(t, "h2")
				case 2 * each:
					f.resume(t, "h2")
				case 3 * each:
					f.pause(t, "h3")
				case 4 * each:
					f.resume(t, "h3")
				}
			}, 5*each)
			texts := []string{"/* watch "}
			for _, b := range seen {
				texts = append(texts, b.before(), b.after())
			}
			counts := f.count(t, texts...)
			got := counts[0]
			t.Logf("reads: %v", got)
			for i, b := range seen {
				t.Errorf("the counter went from %d, read on %v, to %d, read on %v", b.from, counts[1+2*i], b.to, counts[2+2*i])
			}
		})
	}
}

// TestCounterCanGoBack verifies the check itself: with eventual consistency, it must see the counter
// decrease.
func TestCounterCanGoBack(t *testing.T) {
	f := newFixture(t, counterTables)
	p := f.start(t, proxytest.Options{
		Balance: "mode: statement, consistency: eventual",
		Weights: map[string]int{"h1": 1, "h2": 1, "h3": 1},
	})
	f.pause(t, "h2", "h3")
	if len(f.watch(t, p, func(*testing.T, int) {}, 10)) == 0 {
		t.Error("the counter was never seen to go back, although no standby replays and sessions change servers")
	}
	f.resume(t, "h2", "h3")
}

// TestCounterNeverGoesBackToThePrimary checks that a session that has seen a commit on a standby does not
// read older data from the primary.
//
// A commit can be visible on a standby before it is visible on the primary, between the WAL flush and the end
// of the transaction. The test extends that window by making the commit wait for h3, whose replay is paused,
// while the session reads from h2.
func TestCounterNeverGoesBackToThePrimary(t *testing.T) {
	f := newFixture(t, counterTables)
	must(t, f.Primary().SetSynchronous(t.Context(), "h3"))
	await.Until(t, "h3 is synchronous", func(ctx context.Context) error {
		state, err := f.Primary().QueryValue(ctx, "postgres", "SELECT sync_state FROM pg_stat_replication WHERE application_name = 'h3'")
		must(t, err)
		return await.Equal(state, "sync")
	})
	p := f.start(t, proxytest.Options{Balance: "mode: statement", Weights: map[string]int{"h2": 1}})
	f.pause(t, "h3")
	conn, err := f.Primary().Conn(t.Context(), pgtest.AppDatabase, pgtest.AppUser)
	must(t, err)
	var g errgroup.Group
	g.Go(func() error {
		defer conn.Close(context.WithoutCancel(t.Context()))
		return conn.PgConn().Exec(t.Context(), "SET synchronous_commit = remote_apply; UPDATE counter SET n = 1").Close()
	})
	defer func() {
		f.resume(t, "h3")
		must(t, g.Wait())
	}()
	reader := connect(t, p)
	await.Until(t, "h2 shows the increment", func(ctx context.Context) error {
		n, err := queryValue(ctx, reader, simple, "", "SELECT n FROM counter")
		must(t, err)
		return await.Equal(n, "1")
	})
	// A write could depend on the increment, which is not yet visible on the primary.
	if _, err := queryValue(t.Context(), reader, simple, "", "INSERT INTO note VALUES (1, 1)"); code(err) != "40001" {
		t.Errorf("a write of who has seen the increment: got %v, want 40001", err)
	}
	other := connect(t, p)
	if _, err := queryValue(t.Context(), other, simple, "", "SET synchronous_commit = local; INSERT INTO note VALUES (1, 1)"); err != nil {
		t.Errorf("a write of who has not: %v", err)
	}
	for range 10 {
		n, err := queryValue(t.Context(), reader, simple, "", "SELECT n FROM counter")
		must(t, err)
		if n != "1" {
			t.Fatalf("the counter went from 1 to %s", n)
		}
	}
}

// A step records a decrease of the counter that a reader observed.
type step struct {
	reader, read int // number of the reader, and of the read that saw the lower value
	from, to     int
}

// watchTag returns the comment that identifies one read of one reader.
func watchTag(reader, read int) string { return fmt.Sprintf("/* watch %d.%d */", reader, read) }

func (s step) before() string { return watchTag(s.reader, s.read-1) }
func (s step) after() string  { return watchTag(s.reader, s.read) }

// watch increments the counter while several sessions read it, and returns the decreases that they saw. It
// calls at before each increment. The increments start after each standby has served a read.
func (f *fixture) watch(t *testing.T, p *proxytest.Proxy, at func(*testing.T, int), increments int) []step {
	t.Helper()
	const readers = 6
	var back [readers][]step
	var done atomic.Bool
	g, ctx := errgroup.WithContext(t.Context())
	for i := range readers {
		conn, err := connectPgx(ctx, p)
		must(t, err)
		g.Go(func() (err error) {
			defer conn.Close(context.WithoutCancel(ctx))
			back[i], err = readCounter(ctx, conn, i, &done)
			return err
		})
	}
	func() {
		defer done.Store(true)
		asked := make(map[string]bool)
		f.count(t)
		await.True(t, "each standby serves a read", func() bool {
			for name, n := range f.count(t, "/* watch ")[0] {
				asked[name] = asked[name] || n > 0
			}
			return ctx.Err() != nil || asked["h2"] && asked["h3"]
		})
		conn, err := f.Primary().Conn(t.Context(), pgtest.AppDatabase, pgtest.AppUser)
		must(t, err)
		defer conn.Close(context.WithoutCancel(t.Context()))
		for n := range increments {
			at(t, n)
			if n%500 == 0 { // Toggle synchronous_commit every 500 increments.
				_, err := conn.Exec(t.Context(), fmt.Sprintf("SET synchronous_commit = %v", n%1000 == 0))
				must(t, err)
			}
			_, err := conn.Exec(t.Context(), "UPDATE counter SET n = n + 1")
			must(t, err)
		}
	}()
	must(t, g.Wait())
	return slices.Concat(back[:]...)
}

// readCounter reads the counter until shortly after done is set, and returns the decreases that it saw. It
// occasionally writes, which makes the session switch servers.
func readCounter(ctx context.Context, conn *pgx.Conn, reader int, done *atomic.Bool) (back []step, err error) {
	last := -1
	for i, more := 0, 10; more > 0; i++ {
		if done.Load() {
			more--
		}
		if i%50 == reader*7 {
			if _, err := conn.Exec(ctx, "INSERT INTO note VALUES ($1, $2)", reader, i); err != nil {
				return back, fmt.Errorf("write of reader %d: %w", reader, err)
			}
		}
		var n int
		sql := "SELECT n FROM counter " + watchTag(reader, i)
		if err := conn.QueryRow(ctx, sql, pgx.QueryExecModeExec).Scan(&n); err != nil {
			return back, fmt.Errorf("read of reader %d: %w", reader, err)
		}
		if n < last {
			back = append(back, step{reader: reader, read: i, from: last, to: n})
		}
		last = n
	}
	return back, nil
}
