package proxy

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestDrainAwaitsSessionState checks for which session state a switchover waits.
func TestDrainAwaitsSessionState(t *testing.T) {
	for _, mode := range []pool.Mode{pool.Session, pool.Transaction} {
		t.Run(string(mode), func(t *testing.T) { testDrainAwaitsSessionState(t, mode) })
	}
}

func testDrainAwaitsSessionState(t *testing.T, mode pool.Mode) {
	var loads sync.Mutex // held to delay the loading of the catalog
	l := newLeased(t, 0, func(cfg *Config, s *Server) {
		cfg.Pool.Mode, cfg.Hold.Drain = mode, time.Hour
		if s != nil {
			alwaysLoad(s)
			s.cluster.Catalogs.Load = func(ctx context.Context, database string) (*lb.Catalog, bool, error) {
				loads.Lock()
				defer loads.Unlock()
				return s.cluster.Connector.Catalog(ctx, database)
			}
		}
	})
	run := func(conn *pgx.Conn, statements ...string) {
		t.Helper()
		for _, sql := range statements {
			if err := <-l.run(conn, sql); err != nil {
				t.Errorf("%s: %v", sql, err)
			}
		}
	}
	id := uint64(0)
	drain := func() {
		id++
		l.begin(id, cluster.Switchover, cluster.PhaseDrain)
	}
	finish := func(queued <-chan error) {
		t.Helper()
		l.awaitNudge("drained", func() bool { return l.Drained() == id })
		l.begin(id, cluster.Switchover, cluster.PhaseBarrier)
		l.awaitNudge("barrier acknowledged", func() bool { return l.BarrierAcknowledged() == id })
		l.adopt("h1", 1)
		if err := <-queued; err != nil {
			t.Fatalf("the queued statement of switchover %d: %v", id, err)
		}
	}
	conn := l.client()
	for _, work := range [][]string{
		{"DECLARE c CURSOR WITH HOLD FOR SELECT n FROM t", "FETCH 1 FROM c", "CLOSE c"},
		{"SELECT pg_advisory_lock(5)", "DELETE FROM t", "SELECT pg_advisory_unlock(5)"},
	} {
		run(conn, work[0])
		drain()
		run(conn, work[1])
		if l.Drained() == id {
			t.Errorf("drained before %s, want the switchover to wait", work[2])
		}
		run(conn, work[2])
		finish(l.run(conn, work[0])) // the next unit of work must wait
		run(conn, work[2])
	}

	// A statement during a migration may have left state, and the next one is already queued.
	loads.Lock()
	l.cluster.Database(pgtest.AppDatabase).Catalog.Invalidate(true)
	run(conn, "INSERT INTO t VALUES (abs(1))")
	drain()
	queued := l.run(conn, "DELETE FROM t")
	l.awaitQueued(1)
	if l.Drained() == id {
		t.Error("drained before the catalog was loaded, want the switchover to wait")
	}
	loads.Unlock()
	finish(queued)

	// A lock stops counting when it is older than hold.drain.
	l.mustReload(func(cfg *Config) { cfg.Hold.Drain = 200 * time.Millisecond })
	run(conn, "SELECT pg_advisory_lock(5)")
	drain()
	l.awaitNudge("drained despite an old lock", func() bool { return l.Drained() == id })
}

// TestBarrierAfterLeaseCheck begins the barrier immediately after a session has checked the lease. The barrier ends the
// drain, but the queued statement must not be sent to the old primary and then be reported with an unknown outcome.
func TestBarrierAfterLeaseCheck(t *testing.T) {
	l := newShared(t, nil)
	conn := l.client()
	if err := l.end(l.run(conn, "CREATE TEMPORARY TABLE keeps_the_connection ()")); err != nil {
		t.Fatal(err)
	}
	l.begin(1, cluster.Switchover, cluster.PhaseDrain)
	l.awaitNudge("drained", func() bool { return l.Drained() == 1 })
	queued := l.run(conn, "DELETE FROM t")
	l.awaitQueued(1)

	l.afterLeft.Store(new(func() { l.begin(1, cluster.Switchover, cluster.PhaseBarrier) }))
	for _, s := range l.all() {
		s.recheck()
	}
	wantCode(t, l.end(queued), pgerrcode.AdminShutdown)
}
