package proxy

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

func (st *fakeLeasedCluster) pause(on bool) {
	st.change(func(s *cluster.State) {
		s.Paused = nil
		if on {
			s.Paused = &cluster.Pause{Since: time.Now()}
		}
	})
}

// awaitPaused waits until a pause is in force and so many transactions run.
func (l *leased) awaitPaused(running int) {
	l.t.Helper()
	for deadline := time.Now().Add(testPatience); ; {
		inForce, n := l.Paused()
		if inForce && n == running {
			return
		}
		if time.Now().After(deadline) {
			l.t.Fatalf("in force %t, %d transactions run, want %d", inForce, n, running)
		}
	}
}

// execLater runs a statement for which the test does not wait.
func execLater(t *testing.T, conn *pgx.Conn, sql string) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := conn.Exec(t.Context(), sql)
		done <- err
	}()
	return done
}

// TestPause: what runs ends, what comes waits through a failover, and all of it runs
// behind resume. Nothing of it is acknowledged as a drain.
func TestPause(t *testing.T) {
	l := newLeased(t, 1, func(cfg *Config, _ *Server) { cfg.Balance.Mode = "off" })
	ctx := t.Context()
	running, idle, bound := l.client(), l.client(), l.client()
	tx, err := running.Begin(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tx.Exec(ctx, "INSERT INTO t VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	if inForce, n := l.Paused(); inForce || n != 0 {
		t.Errorf("paused before it was: %t, %d", inForce, n)
	}
	l.pause(true)
	l.awaitPaused(1)
	queued := execLater(t, idle, "INSERT INTO t VALUES (2)")
	newcomer := make(chan error, 1)
	go func() {
		conn, err := pgx.Connect(ctx, appDSN(l.Server, ""))
		if err == nil {
			_, err = conn.Exec(ctx, "INSERT INTO t VALUES (3)")
			_ = conn.Close(ctx)
		}
		newcomer <- err
	}()
	l.awaitQueued(2) // he who is new has got in
	if err := tx.Commit(ctx); err != nil {
		t.Errorf("the transaction that was open: %v", err)
	}
	l.awaitPaused(0)
	if l.Drained() != 0 {
		t.Errorf("drained for %d", l.Drained())
	}

	if err := l.pg.WaitForCatchup(ctx); err != nil {
		t.Fatal(err)
	}
	l.begin(7, cluster.Failover, cluster.PhaseBarrier)
	l.awaitNudge("barrier acknowledged", func() bool { return l.BarrierAcknowledged() == 7 })
	if err := l.pg.Promote(ctx, "h2"); err != nil {
		t.Fatal(err)
	}
	l.adopt("h2", 2)
	l.awaitPaused(0)
	late := execLater(t, bound, "INSERT INTO t VALUES (4)")
	l.awaitQueued(3)
	if got := l.ask("h2", "SELECT string_agg(n::text, ' ' ORDER BY n) FROM t"); got != "1" {
		t.Errorf("rows %s while it is paused", got)
	}
	l.pause(false)
	for _, done := range []<-chan error{queued, newcomer, late} {
		if err := <-done; err != nil {
			t.Errorf("a statement that was queued: %v", err)
		}
	}
	if got := l.ask("h2", "SELECT string_agg(n::text, ' ' ORDER BY n) FROM t"); got != "1 2 3 4" {
		t.Errorf("rows %s", got)
	}
	if inForce, _ := l.Paused(); inForce {
		t.Error("in force after resume")
	}
}

// TestLoginDuringAPause: who is new gets in although the primary is paused and there is no standby. He waits
// only for what he would wait for without a pause, and nothing of his runs there.
func TestLoginDuringAPause(t *testing.T) {
	for _, mode := range []pool.Mode{pool.Session, pool.Transaction} {
		t.Run(string(mode), func(t *testing.T) {
			l := newLeased(t, 0, func(cfg *Config, _ *Server) {
				cfg.Pool.Mode, cfg.Pool.Size, cfg.Auth.Cache = mode, 1, testPatience
			})
			ctx := t.Context()
			l.exec("h1", pgtest.AppDatabase, "CREATE ROLE late LOGIN PASSWORD 'late'; GRANT INSERT ON t TO late")
			tx, err := l.client().Begin(ctx)
			if err != nil {
				t.Fatal(err)
			}
			l.pause(true)
			l.awaitPaused(1)
			in := []*pgx.Conn{
				l.client(), // known
				connect(t, dsn(l.Addr(), "late", "late", pgtest.AppDatabase, "")), // asked for, and logged in
			}
			l.awaitPaused(1)
			other := make(chan *pgx.Conn, 1) // needs a connection of its own, which the pool has no room for
			go func() {
				defer close(other)
				if conn, err := pgx.Connect(ctx, appDSN(l.Server, "timezone=Asia/Tokyo")); err != nil {
					t.Errorf("with another setting: %v", err)
				} else {
					other <- conn
				}
			}()
			if mode == pool.Transaction {
				for end := time.Now().Add(testPatience); l.pools.Queued() == 0 && time.Now().Before(end); {
					runtime.Gosched()
				}
			}
			if err := tx.Commit(ctx); err != nil {
				t.Error(err)
			}
			if conn := <-other; conn != nil {
				defer conn.Close(context.Background())
				in = append(in, conn)
			}
			l.awaitPaused(0)
			var done []<-chan error
			for i, conn := range in {
				done = append(done, execLater(t, conn, fmt.Sprintf("INSERT INTO t VALUES (%d)", i)))
			}
			l.awaitQueued(len(in))
			l.awaitPaused(0)
			l.pause(false)
			for _, d := range done {
				if err := <-d; err != nil {
					t.Error(err)
				}
			}
		})
	}
}

// TestLoginDuringAPauseBeginsOnAStandby: what the primary is paused for may keep it from answering. The
// session is told what it would be told there, and sees what its user has written.
func TestLoginDuringAPauseBeginsOnAStandby(t *testing.T) {
	l := newLeased(t, 1, func(_ *Config, s *Server) {
		if s != nil {
			s.sessions.observed = func() map[string]cluster.Observation {
				return map[string]cluster.Observation{"h2": {Alive: true, Ready: true, Role: cluster.RoleStandby, Timeline: 1}}
			}
		}
	})
	if _, err := l.client().Exec(t.Context(), "INSERT INTO t VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	l.pause(true)
	l.awaitPaused(0)
	eventually(t, "a standby for reads", func() error {
		if r := l.sessions.routing.Load(); r == nil || len(r.standbys) == 0 {
			return errors.New("there is none")
		}
		return nil
	})
	conn := l.client()
	if n := l.ask("h2", ofClients(fmt.Sprintf("pid = %d", conn.PgConn().PID()))); n != "1" {
		t.Errorf("%s of its connections are on the standby", n)
	}
	if got := conn.PgConn().ParameterStatus("in_hot_standby"); got != "off" {
		t.Errorf("in_hot_standby is %s", got)
	}
	read := execLater(t, conn, "SELECT count(*) FROM t")
	l.awaitQueued(1) // nothing is sampled here: no standby is known to have the row
	l.pause(false)
	if err := <-read; err != nil {
		t.Error(err)
	}
}

// TestPauseIsBounded: after hold.timeout a statement that is queued is answered, also of
// a session that keeps its connection for a temporary table; both go on afterwards.
func TestPauseIsBounded(t *testing.T) {
	l := newLeased(t, 0, nil)
	ctx := t.Context()
	plain, bound := l.client(), l.client()
	if _, err := bound.Exec(ctx, "CREATE TEMP TABLE x (n int)"); err != nil {
		t.Fatal(err)
	}
	l.pause(true)
	l.awaitPaused(0)
	l.hold(300 * time.Millisecond)
	for _, q := range []struct {
		conn *pgx.Conn
		sql  string
	}{{plain, "INSERT INTO t VALUES (1)"}, {bound, "INSERT INTO x VALUES (1)"}} {
		_, err := q.conn.Exec(ctx, q.sql)
		wantCode(t, err, "57P03")
		contains(t, err, "pgproxy: paused by an operator, no primary within 300ms")
	}
	l.hold(testPatience)
	l.pause(false)
	for _, q := range []struct {
		conn *pgx.Conn
		sql  string
	}{{plain, "INSERT INTO t VALUES (1)"}, {bound, "INSERT INTO x VALUES (1)"}} {
		if _, err := q.conn.Exec(ctx, q.sql); err != nil {
			t.Errorf("%s: %v", q.sql, err)
		}
	}
}
