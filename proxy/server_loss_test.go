package proxy

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// lostModes lists the pool modes in which the loss of a server is tested.
var lostModes = []pool.Mode{pool.Session, pool.Transaction}

// TestServerStops checks that a session survives a server restart, and that its client learns the outcome of
// the work that was in progress.
func TestServerStops(t *testing.T) {
	for _, mode := range lostModes {
		for _, stop := range []string{"fast", "immediate", "kill"} {
			t.Run(fmt.Sprintf("%s, %s", mode, stop), func(t *testing.T) { testServerStops(t, mode, stop) })
		}
	}
}

func testServerStops(t *testing.T, mode pool.Mode, stop string) {
	l := newLeased(t, 0, func(cfg *Config, _ *Server) { cfg.Pool.Mode = mode })
	ctx := t.Context()
	idle, open, writing := l.client(), l.client(), l.client()
	for conn, statements := range map[*pgx.Conn][]string{
		idle: {"SET application_name = 'idle'", "PREPARE p AS SELECT 40 + 2"},
		open: {"BEGIN", "INSERT INTO t VALUES (1)"},
	} {
		for _, sql := range statements {
			if _, err := conn.Exec(ctx, sql); err != nil {
				t.Fatal(err)
			}
		}
	}
	if _, err := idle.Prepare(ctx, "q", "SELECT 42"); err != nil {
		t.Fatal(err)
	}
	wrote := l.run(writing, "INSERT INTO t SELECT 2 FROM pg_sleep(3600)")
	l.await("h1", ofClients("wait_event = 'PgSleep'"), "1")

	server := l.pg.Primary()
	var err error
	switch stop {
	case "fast":
		err = server.Stop(ctx, pgtest.StopFast)
	case "immediate":
		err = server.Stop(ctx, pgtest.StopImmediate)
	default:
		err = server.Kill(ctx)
	}
	if err != nil {
		t.Fatal(err)
	}
	wantCode(t, l.end(wrote), "08007")
	queued := l.run(idle, "INSERT INTO t VALUES (3)")
	l.awaitQueued(1)
	if err := server.Start(ctx); err != nil {
		t.Fatal(err)
	}
	l.change(func(*cluster.State) {})
	if err := l.end(queued); err != nil {
		t.Errorf("what was queued: %v", err)
	}
	_, err = open.Exec(ctx, "INSERT INTO t VALUES (4)")
	wantCode(t, err, "40001")
	_, err = open.Exec(ctx, "SELECT 1")
	wantCode(t, err, "25P02")
	if tag, err := open.Exec(ctx, "COMMIT"); err != nil || tag.String() != "ROLLBACK" {
		t.Errorf("COMMIT says %s, %v", tag, err)
	}
	for i, conn := range []*pgx.Conn{open, writing} {
		if _, err := conn.Exec(ctx, "INSERT INTO t VALUES ($1)", 10+i); err != nil {
			t.Errorf("session %d: %v", i, err)
		}
	}
	if got := value(t, idle, "current_setting('application_name')"); got != "idle" {
		t.Errorf("application_name %q", got)
	}
	for _, sql := range []string{"EXECUTE p", "q"} {
		var n int
		if err := idle.QueryRow(ctx, sql).Scan(&n); err != nil || n != 42 {
			t.Errorf("%s: %d, %v", sql, n, err)
		}
	}
	if got := l.ask("h1", "SELECT string_agg(n::text, ' ' ORDER BY n) FROM t"); got != "3 10 11" {
		t.Errorf("rows %s", got)
	}
}

// TestLostStateEndsTheSession checks that a session ends immediately with its server if it had state that
// existed only in that connection. It survives if it had dropped that state, or had created it in the lost
// transaction.
func TestLostStateEndsTheSession(t *testing.T) {
	for _, mode := range lostModes {
		t.Run(string(mode), func(t *testing.T) { testLostState(t, mode) })
	}
}

func testLostState(t *testing.T, mode pool.Mode) {
	l := newLeased(t, 0, func(cfg *Config, _ *Server) { cfg.Pool.Mode = mode })
	ctx := t.Context()
	sessions := []struct {
		statements []string
		lost       string // empty if the session survives
		conn       *pgx.Conn
	}{
		{statements: []string{"SELECT pg_advisory_lock(1)"}, lost: "its advisory lock was lost"},
		{statements: []string{"SELECT pg_try_advisory_lock(1)"}},
		{statements: []string{"SELECT pg_advisory_lock(2)", "SELECT pg_advisory_unlock(2)"}},
		{statements: []string{"CREATE TEMP TABLE x (n int)"}, lost: "its temporary table was lost"},
		{statements: []string{"BEGIN", "CREATE TEMP TABLE x (n int) ON COMMIT DROP", "COMMIT"}},
		{statements: []string{"BEGIN", "CREATE TEMP TABLE x (n int)"}},
		{statements: []string{"DECLARE c CURSOR WITH HOLD FOR SELECT 1"}, lost: "its WITH HOLD cursor was lost"},
		{statements: []string{"LISTEN a"}, lost: "its notifications were lost"},
	}
	for i := range sessions {
		s := &sessions[i]
		s.conn = l.client()
		for _, sql := range s.statements {
			if _, err := s.conn.Exec(ctx, sql); err != nil {
				t.Fatal(err)
			}
		}
	}
	server := l.pg.Primary()
	if err := server.Stop(ctx, pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	for i := range sessions {
		if s := &sessions[i]; s.lost != "" {
			_, err := s.conn.WaitForNotification(ctx) // the error must arrive although the client sent no query
			wantCode(t, err, "57P01")
			if err != nil && !strings.Contains(err.Error(), "pgproxy: terminating connection: "+s.lost) {
				t.Errorf("%s: %v", s.statements, err)
			}
		}
	}
	if err := server.Start(ctx); err != nil {
		t.Fatal(err)
	}
	l.change(func(*cluster.State) {})
	for i := range sessions {
		s := &sessions[i]
		if s.lost != "" {
			continue
		}
		if _, err := s.conn.Exec(ctx, "ROLLBACK"); err != nil {
			t.Errorf("%s: %v", s.statements, err)
		}
		if _, err := s.conn.Exec(ctx, "INSERT INTO t VALUES ($1)", i); err != nil {
			t.Errorf("%s: %v", s.statements, err)
		}
	}
}

// TestKilledServerIsLostOnce checks that a session that lost its connection to a killed server does not get
// another connection whose server process has not exited yet.
func TestKilledServerIsLostOnce(t *testing.T) {
	var l *leased
	l = newLeased(t, 0, func(cfg *Config, s *Server) {
		cfg.Pool.Mode = pool.Transaction
		if s != nil {
			s.cluster.StillRunning = func(ctx context.Context, _ string, _ uint64) bool {
				conn, err := l.pg.Primary().Conn(ctx, "postgres", pgtest.Superuser)
				return err == nil && conn.Close(ctx) == nil
			}
		}
	})
	ctx := t.Context()
	loser, other := l.client(), l.client()
	for _, conn := range []*pgx.Conn{loser, other} {
		if _, err := conn.Exec(ctx, "BEGIN"); err != nil {
			t.Fatal(err)
		}
	}
	slow, err := strconv.Atoi(value(t, other, "pg_backend_pid()"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := other.Exec(ctx, "COMMIT"); err != nil {
		t.Fatal(err)
	}
	awaitUsed(t, l.Server, 1)
	if err := syscall.Kill(slow, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	notices := sync.OnceFunc(func() { _ = syscall.Kill(slow, syscall.SIGCONT) }) // the process may have exited already
	t.Cleanup(notices)
	server := l.pg.Primary()
	if err := server.KillPostmaster(); err != nil {
		t.Fatal(err)
	}
	for err == nil { // repeat until the session's server process has noticed the kill
		_, err = loser.Exec(ctx, "INSERT INTO t SELECT 1 + count(*) FROM t")
	}
	wantCode(t, err, "40001")
	if _, err := loser.Exec(ctx, "ROLLBACK"); err != nil {
		t.Fatal(err)
	}
	queued := l.run(loser, "INSERT INTO t VALUES (1)")
	l.awaitQueued(1)
	notices()
	if err := server.Kill(ctx); err != nil {
		t.Fatal(err)
	}
	if err := server.Start(ctx); err != nil {
		t.Fatal(err)
	}
	l.change(func(*cluster.State) {})
	if err := l.end(queued); err != nil {
		t.Errorf("a second error: %v", err)
	}
}

// TestTerminated checks that a session ends if an administrator terminates its server process.
func TestTerminated(t *testing.T) {
	l := newLeased(t, 0, func(_ *Config, s *Server) {
		if s != nil {
			s.cluster.StillRunning = func(context.Context, string, uint64) bool { return true }
		}
	})
	for _, begin := range []string{"", "BEGIN"} {
		conn := l.client()
		if _, err := conn.Exec(t.Context(), begin); err != nil {
			t.Fatal(err)
		}
		done := l.run(conn, "SELECT pg_sleep(3600)")
		l.await("h1", ofClients("wait_event = 'PgSleep'"), "1")
		l.exec("h1", "postgres", "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
		wantCode(t, l.end(done), "57P01")
		if _, err := conn.Exec(t.Context(), "SELECT 1"); err == nil {
			t.Error("the session goes on")
		}
	}
}

// TestCancelledWait checks that a commit is not reported as successful if its wait for a synchronous standby
// was canceled.
func TestCancelledWait(t *testing.T) {
	l := newWaiting(t, true, nil)
	conn := l.client()
	const cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE " + waitsForStandby
	for i, mode := range []pgx.QueryExecMode{pgx.QueryExecModeSimpleProtocol, pgx.QueryExecModeExec} {
		for j, block := range []bool{false, true} {
			n := 2*i + j
			done := make(chan error, 1)
			go func() {
				ctx := context.WithoutCancel(t.Context())
				if block {
					_, err := conn.Exec(ctx, "BEGIN")
					if err != nil {
						done <- err
						return
					}
				}
				_, err := conn.Exec(ctx, fmt.Sprintf("INSERT INTO t VALUES (%d)", n), mode)
				if block && err == nil {
					_, err = conn.Exec(ctx, "COMMIT", mode)
				}
				done <- err
			}()
			l.await("h1", ofClients(waitsForStandby), "1")
			l.exec("h1", "postgres", cancel)
			wantCode(t, l.end(done), "08007")
			if status := conn.PgConn().TxStatus(); status != 'I' {
				t.Errorf("status %c", status)
			}
			if got := l.ask("h1", fmt.Sprintf("SELECT count(*)::text FROM t WHERE n = %d", n)); got != "1" {
				t.Errorf("%s rows", got)
			}
		}
	}
}
