package proxy

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
)

// endingLease is a lease that is not renewed.
type endingLease struct {
	unlimitedLease
	end time.Time
}

func (l endingLease) Left(string) time.Duration { return time.Until(l.end) }

// TestRoutingFollows checks that the routing is updated when each of its inputs changes.
func TestRoutingFollows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		end := time.Now().Add(time.Second)
		s := newTest(t, testConfig(t), newFakeCluster(testState("h:1", "h:2")), Deps{Lease: endingLease{end: end}})
		u := s.Upstream
		seen := make(chan struct{})
		standby := cluster.Observation{Ready: true, Role: cluster.RoleStandby, Timeline: 1, LagSeconds: 5}
		var observations atomic.Value
		observations.Store(map[string]cluster.Observation{})
		u.cluster.Observations = func() map[string]cluster.Observation { return observations.Load().(map[string]cluster.Observation) }
		u.cluster.ObservationsChanged = func() <-chan struct{} { return seen }
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() { u.runBackground(ctx); close(ended) }()
		check := func(when string, standbys int, primary bool) {
			t.Helper()
			synctest.Wait()
			if r := u.cluster.Routing.Load(); len(r.Standbys) != standbys || (r.Primary == upstream.PrimaryOpen) != primary {
				t.Errorf("%s: %d standbys, primary %v; want %d, %v", when, len(r.Standbys), r.Primary == upstream.PrimaryOpen, standbys, primary)
			}
		}
		check("at the start", 0, true)
		observations.Store(map[string]cluster.Observation{"h2": standby})
		old := seen
		seen = make(chan struct{})
		close(old)
		check("with a standby that was seen", 1, true)
		cfg := *u.cfg.Load()
		cfg.Balance.MaxLag = time.Second
		if err := s.Reload(cfg, ""); err != nil {
			t.Fatal(err)
		}
		check("with another bound of the lag", 0, true)
		advance(time.Second)
		check("when the lease has run out", 0, false)
		stop()
		<-ended
	})
}
