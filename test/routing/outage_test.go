package routing

import (
	"context"
	"errors"
	"os/exec"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// killPrimary returns when each of the proxies has declared the primary down.
func (f *fixture) killPrimary(t *testing.T, proxies ...*proxytest.Proxy) {
	t.Helper()
	before := make(map[*proxytest.Proxy]int)
	for _, p := range proxies {
		before[p] = countEvents(t, p, "node_down")
	}
	must(t, f.Primary().Kill(t.Context()))
	for _, p := range proxies {
		await.True(t, "h1 is down", func() bool { return countEvents(t, p, "node_down") > before[p] })
	}
}

// countEvents returns the number of events of a kind. It needs Options.Operator.
func countEvents(t *testing.T, p *proxytest.Proxy, kind string) int {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), binary, "events", "-o", "json", "--socket", p.Socket).Output()
	must(t, err)
	return strings.Count(string(out), `"`+kind+`"`)
}

// awaitOnStandby waits until a new session runs a read on a standby.
func awaitOnStandby(t *testing.T, p *proxytest.Proxy, sql string) {
	t.Helper()
	await.True(t, "a standby runs "+sql, func() bool {
		conn := connect(t, p)
		defer conn.Close(t.Context())
		outcomeOf(t, conn, sql)
		return strings.HasPrefix(outcomeOf(t, conn, "SHOW pgproxy_route"), "standby")
	})
}

// TestOwnWritesWithoutPrimary checks that a read then uses a standby that has the writes to its tables, or else waits.
func TestOwnWritesWithoutPrimary(t *testing.T) {
	f := newFixture(t, "CREATE TABLE untouched (n int); CREATE TABLE on_h2 (n int); CREATE TABLE pending (n int)")
	var proxies []*proxytest.Proxy
	for consistency, mode := range map[string]string{"user": "transaction", "session": "session"} {
		proxies = append(proxies, f.start(t, proxytest.Options{
			Balance: "max_lag: 0s, consistency: " + consistency, Health: quick, Operator: true, Metrics: true,
			Sections: "pool: {mode: " + mode + "}\nhold: {timeout: 10m}\n",
		}))
	}
	for _, p := range proxies {
		awaitOnStandby(t, p, "SELECT count(*) FROM untouched")
	}
	f.pause(t, "h3")
	for _, p := range proxies {
		wantOutcome(t, connect(t, p), "INSERT INTO on_h2 VALUES (1)", "")
	}
	for _, p := range proxies {
		awaitOnStandby(t, p, "SELECT count(*) FROM on_h2")
	}
	f.pause(t, "h2")
	for _, p := range proxies {
		wantOutcome(t, connect(t, p), "INSERT INTO pending VALUES (1)", "")
	}
	f.killPrimary(t, proxies...)

	var queued []func(string)
	for _, p := range proxies {
		for range 4 {
			wantOutcome(t, connect(t, p), "SELECT count(*) FROM untouched", "0")
			wantOutcome(t, connect(t, p), "SELECT max(n) FROM on_h2", "1")
		}
		queued = append(queued, beginQuery(t, connect(t, p), "SELECT max(n) FROM pending"))
		awaitHeld(t, p)
	}
	must(t, f.Primary().Start(t.Context()))
	for _, wait := range queued {
		wait("1")
	}
}

func awaitHeld(t *testing.T, p *proxytest.Proxy) {
	t.Helper()
	await.Until(t, "a read waits for the primary", func(context.Context) error { return await.Equal(p.Metric(t, "pgproxy_held_clients"), 1) })
}

// TestPrimaryAbsentForHoldTimeout checks that a session then gets an error instead of losing its own write.
func TestPrimaryAbsentForHoldTimeout(t *testing.T) {
	f := newFixture(t, "CREATE TABLE t (n int)")
	p := f.start(t, proxytest.Options{Balance: "max_lag: 0s, consistency: user", Health: quick, Operator: true, Sections: "hold: {timeout: 300ms}\n"})
	f.awaitStandbys(t, p)
	for _, s := range f.Standbys() {
		must(t, s.Exec(t.Context(), "postgres", "ALTER SYSTEM SET primary_conninfo = ''"))
		must(t, s.Exec(t.Context(), "postgres", "SELECT pg_reload_conf()"))
	}
	must(t, f.Primary().AwaitTrue(t.Context(), "SELECT count(*) = 0 FROM pg_stat_replication"))
	writer := connect(t, p)
	wantOutcome(t, writer, "INSERT INTO t VALUES (1)", "")
	f.killPrimary(t, p)
	for range 3 { // each waits for hold.timeout
		wantOutcome(t, writer, "SELECT count(*) FROM t", "57P03")
	}
}

// TestTransactionsWithoutPrimary checks that a read in a transaction on a lagging standby waits, and then sees the
// application's write without an error, however the absence of the primary ends, unless hold.timeout passes first.
func TestTransactionsWithoutPrimary(t *testing.T) {
	const read = "SELECT max(n) FROM t WHERE now() IS NOT NULL"
	for _, name := range []string{"user/hold.timeout", "user/restart", "user/promotion", "cluster/restart", "cluster/promotion"} {
		t.Run(name, func(t *testing.T) {
			consistency, end, _ := strings.Cut(name, "/")
			hold := "1s"
			if end != "hold.timeout" {
				pgtest.Long(t)
				hold = "1m"
			}
			f := newFixture(t, "CREATE TABLE t (n int)")
			p := f.start(t, proxytest.Options{
				Weights: map[string]int{"h1": 0, "h2": 1, "h3": 0}, Balance: "max_lag: 0s, consistency: " + consistency,
				Health: quick, Operator: true, Metrics: true, Sections: "hold: {timeout: " + hold + "}\n",
			})
			awaitOnStandby(t, p, read)
			begin := func(first string) (conn *pgconn.PgConn) {
				await.True(t, "a transaction begins on the standby", func() bool {
					conn = connect(t, p)
					wantOutcome(t, conn, "BEGIN READ ONLY", "")
					outcomeOf(t, conn, first)
					return strings.HasPrefix(outcomeOf(t, conn, "SHOW pgproxy_route"), "standby")
				})
				return conn
			}
			movable, unmovable, impatient := begin("SELECT 1"), begin("SELECT now()"), begin("SELECT 1")
			f.pause(t, "h2")
			wantOutcome(t, connect(t, p), "INSERT INTO t VALUES (1)", "")
			must(t, f.Primary().AwaitTrue(t.Context(), "SELECT bool_and(flush_lsn >= pg_current_wal_flush_lsn()) FROM pg_stat_replication"))
			f.killPrimary(t, p)
			if end == "hold.timeout" {
				wantOutcome(t, impatient, read, "57P03")
				wantOutcome(t, impatient, read, "25P02")
				return
			}

			first, second := beginQuery(t, movable, read), beginQuery(t, unmovable, read)
			await.Until(t, "both reads are queued", func(ctx context.Context) error {
				out, err := exec.CommandContext(ctx, binary, "sessions", "-o", "json", "--socket", p.Socket).Output()
				return errors.Join(err, await.Equal(strings.Count(string(out), `"held"`), 2))
			})
			switch end {
			case "restart":
				must(t, f.Primary().Start(t.Context()))
				first("1")
				f.resume(t, "h2")
			case "promotion":
				must(t, f.Server("h2").Promote(t.Context()))
				first("1")
			}
			second("1")
			wantOutcome(t, unmovable, read, "1")
			wantOutcome(t, movable, "COMMIT", "")
			wantOutcome(t, unmovable, "COMMIT", "")
		})
	}
}

// TestReadersSurviveCrashes checks that sessions that only read get no error when the primary crashes under them, even if
// they read a table that is being written.
func TestReadersSurviveCrashes(t *testing.T) {
	pgtest.Long(t)
	f := newFixture(t, "CREATE TABLE t (n int)")
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			p := f.start(t, proxytest.Options{
				Weights: map[string]int{"h1": 2, "h2": 1, "h3": 1}, Health: quick, Operator: true, Sections: "pool: {mode: " + mode + "}\nhold: {timeout: 10m}\n",
			})
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			var readers errgroup.Group
			for range 16 {
				conn := connect(t, p)
				readers.Go(func() (err error) {
					for err == nil && ctx.Err() == nil {
						_, err = queryValue(t.Context(), conn, extended, "", "SELECT count(*) FROM t")
					}
					return err
				})
			}
			for range 5 {
				writer := connect(t, p)
				for range 200 {
					wantOutcome(t, writer, "INSERT INTO t VALUES (1)", "")
				}
				f.killPrimary(t, p)
				must(t, f.Primary().Start(t.Context()))
			}
			stop()
			must(t, readers.Wait())
		})
	}
}
