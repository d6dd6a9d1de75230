package health

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestUnreached checks the evidence about a server that has stopped accepting connections. A member without a
// connection reports its attempts as unacknowledged. A member with an older connection knows that the host is
// alive.
func TestUnreached(t *testing.T) {
	s := pgtest.StartCluster(t, pgtest.Options{Settings: map[string]string{"max_connections": "20"}}).Primary()
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	begin := func() *world {
		m, err := New(Config{Interval: 100 * time.Millisecond, Timeout: time.Second, Retries: 1}, []Target{{Name: "h1", Address: s.Address()}},
			func(string) (*pgconn.Config, error) {
				return pgconn.ParseConfig(s.DSN("postgres", pgtest.MonitorUser))
			},
			func() (string, uint32) { return "h1", 1 }, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
		check(t, err)
		running.Go(func() { _ = m.Run(ctx) })
		return &world{t: t, Monitor: m}
	}
	before := begin()
	before.await("h1", "ready", ready)
	check(t, s.Pause())
	for full := false; !full; {
		c, err := net.DialTimeout("tcp", s.Address(), time.Second)
		if full = err != nil; !full {
			defer c.Close()
		}
	}
	after := begin()
	for w, known := range map[*world]bool{before: false, after: true} {
		p := (*w.probers.Load())["h1"]
		w.await("h1", "unreached", func(cluster.Observation) bool {
			p.mu.Lock()
			defer p.mu.Unlock()
			return !p.mu.unreached.IsZero()
		})
		if e := w.ProbeResults()[0].Evidence; e.Unanswered == 0 || e.Unacknowledged != 0 != known {
			t.Errorf("unacknowledged, want %t: %+v", known, e)
		}
	}
}
