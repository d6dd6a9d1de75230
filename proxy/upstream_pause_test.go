package proxy

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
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

// awaitPaused waits until the primary is paused and the given number of transactions are still running.
func (l *leased) awaitPaused(running int) {
	l.t.Helper()
	await.Until(l.t, "the pause is in force", func(context.Context) error {
		if inForce, n := l.Paused(); !inForce || n != running {
			return fmt.Errorf("in force %t, %d transactions run, want %d", inForce, n, running)
		}
		return nil
	})
}

// execLater runs a statement in the background and returns a channel for its result.
func execLater(t *testing.T, conn *pgx.Conn, sql string) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := conn.Exec(t.Context(), sql)
		done <- err
	}()
	return done
}

// TestPause checks that during a pause running transactions finish and new ones wait, even across a failover,
// and that they run after resume. A pause must not be reported as a completed drain.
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
	l.awaitQueued(2) // the new client has logged in, and its statement is queued too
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

// TestLoginDuringAPause checks that a new client can log in while the primary is paused and there is no
// standby. The login must wait no longer than without the pause, and none of the client's statements may run.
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
				l.client(), // this role is cached
				// this role needs a lookup and a server login
				connect(t, dsn(l.Addr(), "late", "late", pgtest.AppDatabase, "")),
			}
			l.awaitPaused(1)
			other := make(chan *pgx.Conn, 1) // this client needs its own connection, but the pool is full
			go func() {
				defer close(other)
				if conn, err := pgx.Connect(ctx, appDSN(l.Server, "timezone=Asia/Tokyo")); err != nil {
					t.Errorf("with another setting: %v", err)
				} else {
					other <- conn
				}
			}()
			if mode == pool.Transaction {
				await.True(t, "the login is queued", func() bool { return l.cluster.Pools.Queued() > 0 })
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

// TestLoginDuringAPauseBeginsOnAStandby checks that a session starts on a standby during a pause, because the
// primary may not respond. It must get the same parameters as on the primary, and see its user's earlier
// writes.
func TestLoginDuringAPauseBeginsOnAStandby(t *testing.T) {
	l := newLeased(t, 1, func(_ *Config, s *Server) {
		if s != nil {
			s.cluster.Observations = func() map[string]cluster.Observation {
				return map[string]cluster.Observation{"h2": {Alive: true, Ready: true, Role: cluster.RoleStandby, Timeline: 1}}
			}
		}
	})
	if _, err := l.client().Exec(t.Context(), "INSERT INTO t VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	l.pause(true)
	l.awaitPaused(0)
	await.Until(t, "a standby is available for reads", func(context.Context) error {
		if r := l.cluster.Routing.Load(); r == nil || len(r.Standbys) == 0 {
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
	l.awaitQueued(1) // the read waits, because this test has no sampler to show that a standby has the row
	l.pause(false)
	if err := <-read; err != nil {
		t.Error(err)
	}
}

// TestPauseIsBounded checks that a queued statement fails after hold.timeout, even in a session that is
// pinned by a temporary table. Both sessions remain usable.
func TestPauseIsBounded(t *testing.T) {
	l := newShared(t, nil)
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
