package routing

import (
	"context"
	"fmt"
	"strconv"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// quick is a health section with frequent probes, for tests that stop, start or pause servers.
const quick = "interval: 100ms, " + proxytest.Patient

// TestMaxLag checks that a standby that lags by more than balance.max_lag gets no reads, even from existing
// sessions, and that it gets reads again after catching up.
func TestMaxLag(t *testing.T) {
	f := newFixture(t, "CREATE TABLE t (n int)")
	p := f.start(t, proxytest.Options{Balance: "mode: statement, consistency: eventual, max_lag: 500ms", Health: quick})
	old := make([]*pgconn.PgConn, 4)
	for i := range old {
		old[i] = connect(t, p)
		f.spread(t, old[i], 1)
	}
	f.pause(t, "h2")
	must(t, f.Primary().Exec(t.Context(), pgtest.AppDatabase, "INSERT INTO t VALUES (1)"))
	// Wait, because h3 also lags briefly while it replays the insert.
	await.True(t, "h2 is left, and h3 is not", func() bool { return f.newSessions(t, p)["h3"] == 8 })
	for _, conn := range old {
		await.True(t, "an old session reads on h3", func() bool {
			got := f.spread(t, conn, 10)
			if got["h2"] > 0 {
				t.Errorf("reads of an old session: got %v, want none on h2", got)
			}
			return got["h3"] == 10
		})
	}
	f.pause(t, "h3")
	must(t, f.Primary().Exec(t.Context(), pgtest.AppDatabase, "INSERT INTO t VALUES (2)"))
	await.True(t, "h3 is left", func() bool { return f.newSessions(t, p)["h1"] == 8 })
	f.resume(t, "h2", "h3")
	await.True(t, "both are taken again", func() bool {
		got := f.newSessions(t, p)
		return got["h2"] == 4 && got["h3"] == 4
	})
}

// newSessions runs one read in each of 8 new sessions, and returns how many each server received.
func (f *fixture) newSessions(t *testing.T, p *proxytest.Proxy) map[string]int {
	t.Helper()
	f.count(t)
	for i := range 8 {
		conn := connect(t, p)
		must(t, read(t.Context(), conn, i))
		must(t, conn.Close(t.Context()))
	}
	return f.count(t, "/* spread */")[0]
}

// TestStandbyLost checks that no read fails when a standby stops, and that the standby is used again after it
// restarts.
func TestStandbyLost(t *testing.T) {
	f := newFixture(t, "")
	p := f.start(t, proxytest.Options{Balance: "mode: statement", Health: quick})
	for name, end := range map[string]func(context.Context, *pgtest.Server) error{
		"fast":      func(ctx context.Context, s *pgtest.Server) error { return s.Stop(ctx, pgtest.StopFast) },
		"immediate": func(ctx context.Context, s *pgtest.Server) error { return s.Stop(ctx, pgtest.StopImmediate) },
		"kill":      func(ctx context.Context, s *pgtest.Server) error { return s.Kill(ctx) },
	} {
		t.Run(name, func(t *testing.T) {
			stop := readContinuously(t, p)
			must(t, end(t.Context(), f.Server("h2")))
			await.Until(t, "h2 is down", func(ctx context.Context) error { return await.Equal(f.node(ctx, t, p, "h2")["status"], "down") })
			await.True(t, "all new sessions read on h3", func() bool { return f.newSessions(t, p)["h3"] == 8 })
			must(t, f.Server("h2").Start(t.Context()))
			await.True(t, "h2 is taken again", func() bool { return f.newSessions(t, p)["h2"] == 4 })
			stop()
		})
	}
}

// readContinuously runs reads in four sessions until stop is called. stop fails the test if a read failed that
// pgproxy could have retried. A server that is stopped sends the rows in its buffer with its last message, so
// even a short read can lose its standby after the row. Each session may get that 40001 once.
func readContinuously(t *testing.T, p *proxytest.Proxy) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var g errgroup.Group
	for i := range 4 {
		conn := connect(t, p)
		g.Go(func() error {
			interrupted := false
			for n := 0; ctx.Err() == nil; n++ {
				got, err := queryValue(context.WithoutCancel(ctx), conn, protocol(n%2), "", fmt.Sprintf("SELECT %d", n))
				switch want := strconv.Itoa(n); {
				case got == want && err == nil:
				case got == want && code(err) == "40001" && !interrupted:
					interrupted = true
				default:
					return fmt.Errorf("reader %d: got %q and error %w, want %q", i, got, err, want)
				}
			}
			return nil
		})
	}
	return func() {
		t.Helper()
		cancel()
		if err := g.Wait(); err != nil {
			t.Error(err)
		}
	}
}

// node returns the row of a server in SHOW pool_nodes.
func (f *fixture) node(ctx context.Context, t *testing.T, p *proxytest.Proxy, name string) map[string]string {
	t.Helper()
	nodes, err := p.Nodes(ctx)
	must(t, err)
	for i, s := range f.Servers {
		if s.Name == name {
			return nodes[i]
		}
	}
	panic("BUG: no server is named " + name)
}

// hang creates a function that blocks on a standby and returns immediately on the primary.
const hang = `CREATE FUNCTION hang_on_standby() RETURNS text LANGUAGE plpgsql STABLE AS $$BEGIN
	IF pg_is_in_recovery() THEN PERFORM pg_sleep(3600); END IF;
	RETURN 'done'; END$$`

// TestStandbyLostInMidStatement kills a standby during a read. If the client has received no row, pgproxy
// must retry the read on another server. Otherwise the client must get SQLSTATE 40001.
func TestStandbyLostInMidStatement(t *testing.T) {
	f := newFixture(t, hang)
	p := f.start(t, proxytest.Options{
		Balance: "mode: statement, read_functions: [hang_on_standby]", Weights: map[string]int{"h2": 1}, Health: quick,
	})
	for p2 := range protocols {
		t.Run("no row yet, "+p2.String(), func(t *testing.T) {
			f.awaitStandbys(t, p)
			conn := connect(t, p)
			var got string
			var g errgroup.Group
			g.Go(func() (err error) {
				got, err = queryValue(t.Context(), conn, p2, "s", "SELECT hang_on_standby()")
				return err
			})
			f.awaitHanging(t)
			must(t, f.Server("h2").Kill(t.Context()))
			must(t, g.Wait())
			if got != "done" {
				t.Errorf("got %q, want done", got)
			}
			f.restart(t, p, "h2")
		})
	}
	t.Run("after a row", func(t *testing.T) {
		f.awaitStandbys(t, p)
		conn := connect(t, p)
		rows := conn.ExecParams(t.Context(), `SELECT repeat('x', 100), CASE WHEN g = 10000 THEN hang_on_standby() END
			FROM generate_series(1, 10000) g`, nil, nil, nil, nil)
		if !rows.NextRow() {
			t.Fatal("there is no row")
		}
		f.awaitHanging(t)
		must(t, f.Server("h2").Kill(t.Context()))
		for rows.NextRow() {
		}
		if _, err := rows.Close(); code(err) != "40001" {
			t.Errorf("got %v, want 40001", err)
		}
		if got, err := queryValue(t.Context(), conn, simple, "", "SELECT 1"); err != nil || got != "1" {
			t.Errorf("the session does not go on: %q, %v", got, err)
		}
		f.restart(t, p, "h2")
	})
}

// awaitHanging waits until hang_on_standby is sleeping on h2.
func (f *fixture) awaitHanging(t *testing.T) {
	t.Helper()
	await.Until(t, "the statement hangs", func(ctx context.Context) error {
		n, err := f.Server("h2").QueryValue(ctx, "postgres", "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
		must(t, err)
		return await.Equal(n, "1")
	})
}

// restart starts a stopped standby and waits until it receives reads.
func (f *fixture) restart(t *testing.T, p *proxytest.Proxy, name string) {
	t.Helper()
	must(t, f.Server(name).Start(t.Context()))
	await.True(t, name+" is taken again", func() bool { return f.newSessions(t, p)[name] > 0 })
}

// TestPrimaryLost checks that with balance.consistency: user, old and new sessions can read while there is no primary,
// and that writes fail after hold.timeout.
func TestPrimaryLost(t *testing.T) {
	f := newFixture(t, "CREATE TABLE t (n int)")
	p := f.start(t, proxytest.Options{
		Balance: "consistency: user", Health: quick, Sections: "hold: {timeout: 300ms}\nauth: {cache: 0s}\n",
	})
	for name, end := range map[string]func(context.Context) error{
		"fast":      func(ctx context.Context) error { return f.Primary().Stop(ctx, pgtest.StopFast) },
		"immediate": func(ctx context.Context) error { return f.Primary().Stop(ctx, pgtest.StopImmediate) },
		"kill":      func(ctx context.Context) error { return f.Primary().Kill(ctx) },
	} {
		t.Run(name, func(t *testing.T) {
			old := connect(t, p)
			// A session that last read from the primary could not safely switch to a standby after the
			// primary is lost.
			await.True(t, "the session reads on a standby", func() bool { return f.spread(t, old, 1)["h1"] == 0 })
			must(t, end(t.Context()))
			await.Until(t, "h1 is down", func(ctx context.Context) error { return await.Equal(f.node(ctx, t, p, "h1")["status"], "down") })
			await.True(t, "new sessions read on each standby", func() bool {
				got := f.newSessions(t, p)
				return got["h2"] == 4 && got["h3"] == 4
			})
			sessions := map[string]*pgconn.PgConn{"new": connect(t, p), "old": old}
			for age, conn := range sessions {
				if _, err := queryValue(t.Context(), conn, simple, "", "INSERT INTO t VALUES (1)"); code(err) != "57P03" {
					t.Errorf("write of the %s session: got %v, want 57P03", age, err)
				}
				if err := read(t.Context(), conn, 1); err != nil {
					t.Errorf("read of the %s session: %v", age, err)
				}
			}
			must(t, f.Primary().Start(t.Context()))
			await.Until(t, "h1 is up", func(ctx context.Context) error { return await.Equal(f.node(ctx, t, p, "h1")["role"], "primary") })
			for age, conn := range sessions {
				await.True(t, "the "+age+" session writes again", func() bool {
					_, err := queryValue(t.Context(), conn, simple, "", "INSERT INTO t VALUES (2)")
					if err != nil && code(err) != "57P03" { // A login may take longer than hold.timeout.
						t.Fatal(err)
					}
					return err == nil
				})
			}
			must(t, f.WaitForStreaming(t.Context()))
		})
	}
}

// TestWritesWaitForThePrimary checks that reads and writes sent while the primary is down are held, and succeed when it
// is back.
func TestWritesWaitForThePrimary(t *testing.T) {
	f := newFixture(t, "CREATE TABLE t (n int)")
	p := f.start(t, proxytest.Options{Balance: "mode: statement", Health: quick, Sections: "hold: {timeout: 10m}\n"})
	must(t, f.Primary().Kill(t.Context()))
	await.Until(t, "h1 is down", func(ctx context.Context) error { return await.Equal(f.node(ctx, t, p, "h1")["status"], "down") })
	const writers = 16
	g, ctx := errgroup.WithContext(t.Context())
	for i := range writers {
		conn := connect(t, p)
		g.Go(func() error {
			if i%2 == 0 {
				if err := read(ctx, conn, i); err != nil {
					return err
				}
			}
			_, err := queryValue(ctx, conn, protocol(i%int(protocols)), "s", fmt.Sprintf("INSERT INTO t VALUES (%d)", i))
			return err
		})
	}
	must(t, f.Primary().Start(t.Context()))
	must(t, g.Wait())
	n, err := f.Primary().QueryValue(t.Context(), pgtest.AppDatabase, "SELECT count(*) FROM t")
	must(t, err)
	if n != fmt.Sprint(writers) {
		t.Errorf("%s rows are there, want %d", n, writers)
	}
}
