package proxy

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// newSmallPools returns a cluster with pools of one connection, in which only h2 has a weight. setWeights changes the
// weights of the other servers.
func newSmallPools(t *testing.T) (l *readers, setWeights func(h1, h3 int)) {
	l = &readers{leased: newLeased(t, 2, func(cfg *Config, s *Server) {
		cfg.Pool.Mode, cfg.Pool.Size, cfg.Listen.ReadOnly = pool.Transaction, 1, "127.0.0.1:0"
		cfg.Balance.Consistency = lb.ConsistencyEventual
		if s == nil {
			return
		}
		s.cluster.Observations = func() map[string]cluster.Observation {
			all := make(map[string]cluster.Observation)
			for _, b := range s.cluster.State().Backends {
				all[b.Name] = cluster.Observation{Backend: b.Name, Alive: true, Ready: true, Role: b.Role}
			}
			return all
		}
	})}
	setWeights = func(h1, h3 int) {
		l.change(func(s *cluster.State) { s.Backend("h1").Weight, s.Backend("h3").Weight = h1, h3 })
		await.Until(t, "the routing has the weights", func(context.Context) error {
			return await.Equal(weightsOf(l.cluster.Routing.Load()), weights{int32(h1), int32(1 + h3)})
		})
	}
	setWeights(0, 0)
	return l, setWeights
}

// fillStandby takes the only connection to h2 until the test ends.
func fillStandby(t *testing.T, l *readers) {
	report := l.client()
	if _, err := report.Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"); err != nil {
		t.Fatal(err)
	}
	value(t, report, "SELECT count(*) FROM t")
}

// TestReadLeavesFullStandby queues reads for the full standby, and then lets another server take reads.
func TestReadLeavesFullStandby(t *testing.T) {
	t.Parallel()
	l, setWeights := newSmallPools(t)
	reader := l.reader()
	fillStandby(t, l)
	for i, c := range []struct {
		conn   *pgx.Conn
		hint   string
		h1, h3 int
		want   string
	}{
		{conn: l.client(), h1: 1, want: "h1"},
		{conn: l.client(), h3: 1, want: "h3"},
		{conn: l.client(), hint: "/* pgproxy: standby */", h3: 1, want: "h3"},
		{conn: reader, h3: 1, want: "h3"},
	} {
		setWeights(0, 0)
		done := execLater(t, c.conn, fmt.Sprint(c.hint, "SELECT n FROM t WHERE n = ", i))
		await.True(t, "the read is queued", func() bool { return l.cluster.Pools.Queued() == 1 })
		var waiter *clientSession
		for _, s := range l.all() {
			if s.io.waitsSince.Load() != 0 {
				waiter = s
			}
		}
		if c.hint != "" || c.conn == reader {
			setWeights(1, 0)
		}
		waiter.locked(func() {
			if waiter.redirectRead(l.cluster.Pools.Vacancies()) {
				t.Errorf("read %d left the queue, want it to stay while no other server is eligible", i)
			}
		})
		setWeights(c.h1, c.h3)
		await.True(t, "the read leaves the queue before pool.wait", func() bool { return len(done) > 0 }, await.Limit(testPatience/2))
		err := <-done
		waiter.locked(func() {
			if got := waiter.client.lastServer.backend; err != nil || got != c.want {
				t.Errorf("read %d ran on %s with error %v, want %s", i, got, err, c.want)
			}
		})
	}
}

// TestCrowdLeavesFullStandby queues many reads for the full standby. They must pass through the only connection to h3,
// without forming a queue there.
func TestCrowdLeavesFullStandby(t *testing.T) {
	t.Parallel()
	const crowd = 20
	l, setWeights := newSmallPools(t)
	fillStandby(t, l)
	var reads []<-chan error
	for range crowd {
		reads = append(reads, execLater(t, l.client(), "SELECT n FROM t"))
	}
	await.Until(t, "the reads are queued", func(context.Context) error {
		return errors.Join(await.Equal(l.cluster.Pools.Queued(), crowd), await.Equal(len(l.longWaiters()), crowd))
	})
	waiters, vacancies := l.longWaiters(), l.cluster.Pools.Vacancies()
	setWeights(0, 1)
	moved := 0
	for _, s := range waiters {
		s.locked(func() {
			if s.leaveFullStandby(vacancies) {
				moved++
			}
		})
	}
	if moved > 1 {
		t.Errorf("%d reads moved to a server with room for one, want at most 1", moved)
	}
	for i, done := range reads {
		if err := <-done; err != nil {
			t.Errorf("read %d failed with %v, want no error", i, err)
		}
	}
	for _, s := range waiters {
		s.locked(func() {
			if got := s.client.lastServer.backend; got != "h3" {
				t.Errorf("the read of session %d ran on %s, want h3", s.id, got)
			}
		})
	}
}

// TestFirstCauseEndsTheWait checks that a cancel request counts as done only if it is what ends the wait.
func TestFirstCauseEndsTheWait(t *testing.T) {
	for _, causes := range [][2]error{{errCanceled, errStandbyFull}, {errStandbyFull, errCanceled}} {
		var s clientSession
		var ended error
		s.mu.cancelAttach = func(why error) { ended = why }
		if first, second := s.stopAttach(causes[0]), s.stopAttach(causes[1]); !first || second || !errors.Is(ended, causes[0]) {
			t.Errorf("stopAttach returned %v and %v, and the cause is %q; want true, false and %q", first, second, ended, causes[0])
		}
	}
}
