package proxy

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// readerAfter returns a read-only session that has run the given statements.
func (r *readers) readerAfter(statements ...string) *pgx.Conn {
	r.t.Helper()
	conn := r.reader()
	for _, sql := range statements {
		if _, err := conn.Exec(r.t.Context(), sql); err != nil {
			r.t.Fatalf("%s: %v", sql, err)
		}
	}
	return conn
}

// promoteWithoutLease makes h2 the primary, and leaves this member without a lease on it.
func (r *readers) promoteWithoutLease() {
	r.t.Helper()
	r.begin(7, cluster.Failover, cluster.PhasePromote)
	r.lease(0)
	if err := r.pg.Promote(r.t.Context(), "h2"); err != nil {
		r.t.Fatal(err)
	}
	r.adopt("h2", 2)
}

// awaitLeaseWaiters waits until n sessions are holding back a statement until the lease arrives.
func (r *readers) awaitLeaseWaiters(n int) {
	r.t.Helper()
	await.Until(r.t, "the sessions wait for the lease", func(context.Context) error {
		waiting := 0
		for _, s := range r.all() {
			s.locked(func() {
				if s.awaitsLease() && s.io.inputBlocked {
					waiting++
				}
			})
		}
		if waiting != n {
			return fmt.Errorf("%d of %d", waiting, n)
		}
		return nil
	})
}

// TestPromotedReaderKeepsState checks that read-only sessions keep their server process through the promotion of their
// standby, use it only under the lease, and cannot write there.
func TestPromotedReaderKeepsState(t *testing.T) {
	for _, mode := range []pool.Mode{pool.Session, pool.Transaction} {
		t.Run(string(mode), func(t *testing.T) {
			r := newReaders(t, mode)
			r.exec("h1", pgtest.AppDatabase, "CREATE SEQUENCE s; GRANT ALL ON s TO app")
			if err := r.pg.WaitForCatchup(t.Context()); err != nil {
				t.Fatal(err)
			}
			r.lag(map[string]float64{"h3": 60}, 1)
			ctx := t.Context()
			sessions := map[string]*pgx.Conn{
				"lock":          r.readerAfter("SET default_transaction_read_only = off", "SELECT pg_advisory_lock(1)"),
				"cursor":        r.readerAfter("DECLARE c CURSOR WITH HOLD FOR SELECT 1"),
				"unknown state": r.readerAfter("SELECT setseed(0.5)", "DO $$ BEGIN PERFORM pg_advisory_lock(2); END $$"),
				"transaction":   r.readerAfter("BEGIN ISOLATION LEVEL REPEATABLE READ"),
			}
			var writers []*pgx.Conn // A refusal ends the session if the statement would have changed it.
			for i := range 4 {
				writers = append(writers, r.readerAfter("SET default_transaction_read_only = off", "SELECT pg_advisory_lock_shared(3)"))
				sessions[fmt.Sprint("writer ", i)] = writers[i]
			}
			pids := make(map[string]string)
			for name, conn := range sessions {
				pids[name] = value(t, conn, "pg_backend_pid()")
			}

			r.promoteWithoutLease()
			answers := make(map[string]<-chan error)
			for name, conn := range sessions {
				answers[name] = execLater(t, conn, "SELECT 'early'")
			}
			r.awaitLeaseWaiters(len(sessions))
			if n := r.ask("h2", ofClients("query LIKE '%early%'")); n != "0" {
				t.Errorf("%s statements have reached the primary without a lease", n)
			}
			r.lease(time.Hour)
			for name, conn := range sessions {
				if err := <-answers[name]; err != nil {
					t.Fatalf("%s: %v", name, err)
				}
				if pid := value(t, conn, "pg_backend_pid()"); pid != pids[name] {
					t.Errorf("%s: server process %s after %s", name, pid, pids[name])
				}
			}
			if tag, err := sessions["cursor"].Exec(ctx, "FETCH c"); err != nil || tag.RowsAffected() != 1 {
				t.Errorf("fetch from the cursor: %v, %v", tag, err)
			}

			for _, sql := range writesRefused {
				if _, err := writers[0].Exec(ctx, sql); writers[0].IsClosed() && len(writers) > 1 {
					wantCode(t, err, "25006")
					writers = writers[1:]
				}
				if _, err := writers[0].Exec(ctx, "ROLLBACK"); err != nil {
					t.Fatalf("after %s: %v", sql, err)
				}
			}
			if n := r.ask("h2", "SELECT count(*)::text FROM t"); n != "0" {
				t.Errorf("%s rows were written", n)
			}

			r.lease(0) // the end of the lease must close the connections, although their sessions are idle
			r.await("h2", ofClients("true"), "0")
			_, err := sessions["lock"].Exec(ctx, "SELECT 1")
			wantCode(t, err, "57P01")
		})
	}
}

// TestPromotedReaderWithoutLease checks that the wait for the lease ends after hold.timeout.
func TestPromotedReaderWithoutLease(t *testing.T) {
	r := newReaders(t, pool.Transaction)
	r.lag(map[string]float64{"h3": 60}, 1)
	locked, open := r.readerAfter("SELECT pg_advisory_lock(1)"), r.readerAfter("BEGIN", "SELECT 1")
	r.hold(100 * time.Millisecond)
	r.promoteWithoutLease()
	_, err := locked.Exec(t.Context(), "SELECT 1")
	wantCode(t, err, "57P01")
	_, err = open.Exec(t.Context(), "SELECT 1")
	wantCode(t, err, "40001")
}
