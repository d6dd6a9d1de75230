package proxy

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestRoutingChangesWhileASessionAttaches checks the case that a standby becomes unusable just after a
// session has acquired a connection to it. The session must release that connection and continue on another
// standby.
func TestRoutingChangesWhileASessionAttaches(t *testing.T) {
	l := newLeased(t, 2, func(cfg *Config, _ *Server) {
		cfg.Pool.Mode = pool.Transaction
		cfg.Balance.Consistency = lb.ConsistencyEventual
	})
	conns := []*pgx.Conn{l.client(), l.client()}
	reads := 2000
	if testing.Short() {
		reads = 500
	}
	var flipping, reading sync.WaitGroup
	done := make(chan struct{})
	only := func(name string) *upstream.Routing {
		to := []lb.Candidate{{Name: name, Weight: 1}}
		return &upstream.Routing{Standbys: to, All: to, StandbyWeight: 1}
	}
	flipping.Go(func() {
		for r := []*upstream.Routing{only("h2"), only("h3")}; ; slices.Reverse(r) {
			select {
			case <-done:
				return
			case <-time.After(20 * time.Microsecond): // leave CPU time for the sessions
				l.cluster.Routing.Store(r[0])
			}
		}
	})
	for _, conn := range conns {
		reading.Go(func() {
			for i := range reads {
				var n int
				ctx, cancel := context.WithTimeout(t.Context(), testPatience)
				err := conn.QueryRow(ctx, "SELECT count(*) FROM t").Scan(&n)
				cancel()
				if err != nil {
					t.Errorf("read %d: %v", i, err)
					return
				}
			}
		})
	}
	reading.Wait()
	close(done)
	flipping.Wait()
	awaitIdle(t, l.Server)
	for _, name := range []string{"h2", "h3"} { // the race above may never have used one of the standbys
		l.cluster.Routing.Store(only(name))
		value(t, conns[0], "SELECT count(*) FROM t")
		if l.ask(name, ofClients("true")) == "0" {
			t.Errorf("%s was never read from", name)
		}
	}
}
