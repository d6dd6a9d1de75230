package watchdog

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestPrimaryProbeIsPassedOn checks that a member that does not reach the primary gets the latest probe of one that does.
func TestPrimaryProbeIsPassedOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		g.start()
		leader := g.leader()
		leader.propose(configure("a", "b"))
		leader.propose(adopt("a"))
		probe := func(backend string, ready bool, lsn cluster.LSN, age time.Duration) cluster.ProbeResult {
			return cluster.ProbeResult{Backend: backend, Ready: ready, Role: cluster.RolePrimary, Timeline: 1, LSN: lsn, Age: age}
		}
		followers := g.followers(leader)
		blind := followers[0]
		blind.report.Store(&cluster.Report{Probes: []cluster.ProbeResult{probe("a", false, 1, 0), probe("b", true, 2, 0)}})
		leader.report.Store(&cluster.Report{Probes: []cluster.ProbeResult{probe("a", true, 3, time.Minute)}})
		followers[1].report.Store(&cluster.Report{Probes: []cluster.ProbeResult{probe("a", true, 4, 5*time.Second)}})
		g.until("the latest probe has arrived", func() bool { return blind.PrimaryProbe().LSN == 4 })
		got := blind.PrimaryProbe()
		if age := time.Since(got.At); got.Backend != "a" || got.Timeline != 1 || age < 5*time.Second || age > 5*time.Second+g.cfg.Lease {
			t.Errorf("probe of %s on timeline %d, %v old", got.Backend, got.Timeline, age)
		}
	})
}
