package routing

import (
	"context"
	"strconv"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// outcomeOf runs a query. It returns its first value, or else its SQLSTATE.
func outcomeOf(t *testing.T, conn *pgconn.PgConn, sql string) string {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	got, err := queryValue(ctx, conn, simple, "", sql)
	if err != nil {
		return code(err)
	}
	return got
}

// beginQuery runs a query in the background. wait fails the test unless its outcome is want.
func beginQuery(t *testing.T, conn *pgconn.PgConn, sql string) (wait func(want string)) {
	done := make(chan string, 1)
	go func() { done <- outcomeOf(t, conn, sql) }()
	return func(want string) {
		t.Helper()
		if got := <-done; got != want {
			t.Fatalf("%s: got %q, want %q", sql, got, want)
		}
	}
}

func wantOutcome(t *testing.T, conn *pgconn.PgConn, sql, want string) {
	t.Helper()
	beginQuery(t, conn, sql)(want)
}

// sleeper waits until a statement that ends with suffix sleeps on a server, and returns its process.
func (f *fixture) sleeper(t *testing.T, server, suffix string) (pid int) {
	t.Helper()
	await.Until(t, suffix+" sleeps on "+server, func(ctx context.Context) error {
		got, err := f.Server(server).QueryValue(ctx, "postgres", "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE '%"+suffix+"'")
		if err == nil {
			pid, err = strconv.Atoi(got)
		}
		return err
	})
	return pid
}

// TestStatementKillsItsProcess checks that such a statement is not repeated, and that the reads next to it are repeated once.
func TestStatementKillsItsProcess(t *testing.T) {
	f := newFixture(t, hang+`; CREATE TABLE t (n int);
		CREATE FUNCTION hang() RETURNS int LANGUAGE plpgsql STABLE AS $$BEGIN PERFORM pg_sleep(3600); RETURN 1; END$$`)
	p := f.start(t, proxytest.Options{
		Balance: "consistency: eventual, read_functions: [hang, hang_on_standby]", Weights: map[string]int{"h2": 1}, Health: quick, Operator: true,
	})
	f.awaitStandbys(t, p)
	conn := connect(t, p)
	culprit := beginQuery(t, conn, "SELECT hang_on_standby() AS culprit")
	once := beginQuery(t, connect(t, p), "SELECT hang_on_standby() AS once")
	twice := beginQuery(t, connect(t, p), "SELECT hang() AS twice")
	f.sleeper(t, "h2", "once")
	f.sleeper(t, "h2", "twice")
	must(t, syscall.Kill(f.sleeper(t, "h2", "culprit"), syscall.SIGKILL))
	culprit("57P02")
	once("done")

	f.sleeper(t, "h1", "twice")
	wantOutcome(t, conn, "BEGIN; INSERT INTO t VALUES (1)", "")
	culprit = beginQuery(t, conn, "SELECT hang() AS culprit")
	must(t, syscall.Kill(f.sleeper(t, "h1", "culprit"), syscall.SIGKILL))
	culprit("57P02")
	twice("40001")
	wantOutcome(t, conn, "SELECT 1", "25P02")
	wantOutcome(t, conn, "ROLLBACK", "")
	wantOutcome(t, conn, "INSERT INTO t VALUES (2) RETURNING n", "2")
	await.Until(t, "both crashes are events", func(context.Context) error { return await.Equal(countEvents(t, p, "node_crashed"), 2) })
}

// TestSmartShutdown checks that sessions and pgproxy's own connections let a server stop, and that a running statement
// finishes first.
func TestSmartShutdown(t *testing.T) {
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			if mode == "transaction" {
				pgtest.Long(t)
			}
			f := newFixture(t, "CREATE TABLE t (n int)")
			p := f.start(t, proxytest.Options{
				Weights: map[string]int{"h2": 1}, Health: quick, Sections: "pool: {mode: " + mode + "}\nhold: {timeout: 10m, drain: 200ms}\n",
			})
			f.awaitStandbys(t, p)
			idle, open, locker, running := connect(t, p), connect(t, p), connect(t, p), connect(t, p)
			await.True(t, "the session reads on h2", func() bool { return f.spread(t, idle, 1)["h2"] == 1 })
			wantOutcome(t, idle, "INSERT INTO t VALUES (1)", "")
			wantOutcome(t, open, "BEGIN; INSERT INTO t VALUES (2)", "")
			wantOutcome(t, locker, "SELECT pg_try_advisory_lock(1)", "t")
			wantOutcome(t, connect(t, p), "LISTEN c", "")
			blocked := beginQuery(t, running, "INSERT INTO t SELECT 3 FROM pg_advisory_xact_lock(1) RETURNING n")
			must(t, f.Primary().AwaitTrue(t.Context(), "SELECT count(*) = 1 FROM pg_locks WHERE NOT granted"))

			for _, s := range []*pgtest.Server{f.Server("h2"), f.Primary()} {
				must(t, s.BeginSmartShutdown())
				p.Signal(t, syscall.SIGHUP) // A reload tests the logins, which otherwise happens every 10 s.
				await.True(t, s.Name+" has stopped", func() bool { return !s.Running() })
			}
			blocked("3")
			must(t, f.Primary().Start(t.Context()))
			wantOutcome(t, open, "COMMIT", "40001")
			wantOutcome(t, idle, "INSERT INTO t SELECT sum(n) FROM t RETURNING n", "4")
			if got := outcomeOf(t, locker, "SELECT 1"); got == "1" {
				t.Errorf("the lock's former holder got %q, want an error", got)
			}
		})
	}
}
