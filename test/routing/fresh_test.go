package routing

import (
	"maps"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestFreshReads checks where reads run with the default of balance.consistency.
func TestFreshReads(t *testing.T) {
	f := newFixture(t, "CREATE TABLE t AS SELECT 0 AS n; CREATE TABLE load (n int) WITH (autovacuum_enabled = off)")
	start := func(t *testing.T, primaryWeight int, balance string) counted {
		p := f.start(t, proxytest.Options{Weights: map[string]int{"h1": primaryWeight, "h2": 1, "h3": 1}, Balance: balance, Operator: true})
		awaitOnStandby(t, p, "TABLE t")
		return counted{p}
	}
	// series returns the reasons of 200 reads that a session sends in a row.
	series := func(t *testing.T, p counted, conn *pgconn.PgConn, sql string) string {
		return p.reasonsOf(t, func(uint64) {
			for range 200 {
				must(t, conn.Exec(t.Context(), sql).Close())
			}
		})
	}
	shared, unweighted := start(t, 1, "redirects: [{application: reports, to: standby}]"), start(t, 0, "max_lag: 0s")

	t.Run("a series of quick reads moves to the primary", func(t *testing.T) {
		conn := connect(t, shared.Proxy)
		await.True(t, "reads have the reason series", func() bool {
			return strings.Contains(series(t, shared, conn, "TABLE t"), routing.Series.String())
		})
	})

	t.Run("sessions that read once follow the weights", func(t *testing.T) {
		await.True(t, "each server runs a third of the reads", func() bool {
			f.count(t)
			for range 9 {
				conn := connect(t, shared.Proxy)
				wantOutcome(t, conn, "TABLE t /* once */", "0")
				must(t, conn.Close(t.Context()))
			}
			return maps.Equal(f.count(t, "/* once */")[0], map[string]int{"h1": 3, "h2": 3, "h3": 3})
		})
	})

	t.Run("weight 0, a hint and a redirect prevent that", func(t *testing.T) {
		redirected, err := pgconn.Connect(t.Context(), shared.DSN(pgtest.AppDatabase, pgtest.AppUser)+" application_name=reports")
		must(t, err)
		defer redirected.Close(t.Context())
		for name, got := range map[string]string{
			"weight 0":   series(t, unweighted, connect(t, unweighted.Proxy), "TABLE t"),
			"a hint":     series(t, shared, connect(t, shared.Proxy), "/* pgproxy: standby */ TABLE t"),
			"a redirect": series(t, shared, redirected, "TABLE t"),
		} {
			if strings.Contains(got, routing.Series.String()) || !strings.Contains(got, routing.Standby.String()) {
				t.Errorf("with %s, the reads have the reasons %q, want standby and never series", name, got)
			}
		}
	})

	direct, err := f.Primary().Conn(t.Context(), pgtest.AppDatabase, pgtest.AppUser)
	must(t, err)
	defer direct.Close(t.Context())

	t.Run("only a commit keeps reads from a standby", func(t *testing.T) {
		awaitOnStandby(t, unweighted.Proxy, "TABLE t")
		must(t, f.WaitForCatchup(t.Context()))
		f.pause(t, "h2", "h3")
		defer f.resume(t, "h2", "h3")
		must(t, direct.PgConn().Exec(t.Context(), "BEGIN; INSERT INTO load SELECT generate_series(1, 1000); UPDATE t SET n = 1").Close())
		awaitOnStandby(t, unweighted.Proxy, "TABLE t")
		must(t, direct.PgConn().Exec(t.Context(), "COMMIT").Close())
		for range 4 {
			wantOutcome(t, connect(t, unweighted.Proxy), "TABLE t", "1")
		}
	})

	t.Run("a read after the end of a transaction is checked", func(t *testing.T) {
		const repeatable = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"
		// The first queries differ, because a 40001 sends later transactions with the same one to the primary.
		for i, c := range []struct{ before, batch []string }{
			{[]string{repeatable, "SELECT n AS a FROM t"}, []string{"COMMIT", "TABLE t"}},
			{[]string{repeatable, "SELECT n AS b FROM t", "COMMIT AND CHAIN"}, []string{"TABLE t"}},
			{[]string{"BEGIN READ ONLY", "SAVEPOINT s", "SELECT n AS c FROM t", "SELECT 1 / (n - n) FROM t"}, []string{"ROLLBACK TO s", "TABLE t"}},
		} {
			var conn *pgconn.PgConn
			await.True(t, "the transaction runs on a standby", func() (onStandby bool) {
				conn = connect(t, unweighted.Proxy)
				for _, sql := range c.before {
					outcomeOf(t, conn, sql)
					onStandby = onStandby || strings.HasPrefix(sql, "SELECT n") && strings.HasPrefix(outcomeOf(t, conn, "SHOW pgproxy_route"), "standby")
				}
				return onStandby
			})
			f.pause(t, "h2", "h3")
			want := strconv.Itoa(10 + i)
			must(t, direct.PgConn().Exec(t.Context(), "UPDATE t SET n = "+want).Close())
			var batch pgconn.Batch
			for _, sql := range c.batch {
				batch.ExecParams(sql, nil, nil, nil, nil)
			}
			results, err := conn.ExecBatch(t.Context(), &batch).ReadAll()
			if code(err) != "40001" && (err != nil || string(results[len(results)-1].Rows[0][0]) != want) {
				t.Errorf("after %q, the batch %q returned another row or %v; want %s or 40001", c.before, c.batch, err, want)
			}
			f.resume(t, "h2", "h3")
			must(t, conn.Close(t.Context()))
		}
	})

	t.Run("another standby replaces a late one before a primary with weight 0 does", func(t *testing.T) {
		must(t, f.WaitForCatchup(t.Context()))
		f.pause(t, "h2")
		defer f.resume(t, "h2")
		must(t, direct.PgConn().Exec(t.Context(), "UPDATE t SET n = 2").Close())
		for range 2 { // h2 is the standby of one of these sessions
			conn := connect(t, unweighted.Proxy)
			await.True(t, "a standby runs the read", func() bool {
				wantOutcome(t, conn, "TABLE t", "2")
				return strings.HasPrefix(outcomeOf(t, conn, "SHOW pgproxy_route"), "standby")
			})
		}
	})
}
