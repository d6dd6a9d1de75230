package watchdog

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestLeaseOfEarlierLeader cuts off a leader that has a longer lease than the other members.
func TestLeaseOfEarlierLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		long := g.members["h1"]
		long.tune = func(c *Config) { c.Lease = 3 * time.Second }
		leader := g.lease()
		for range 40 {
			if time.Sleep(100 * time.Millisecond); long.Left("a") <= 0 {
				t.Fatalf("h1 has not renewed the lease from %s in time", leader.name)
			}
		}
		for name, want := range map[string]string{"h1": "3s", "h2": "1s", "h3": "1s"} {
			if got := leader.Reports()[name].Keys["watchdog.lease"]; got != want {
				t.Errorf("%s reports the lease %q, want %q", name, got, want)
			}
		}
		if leader != long {
			n := leader.node.Load()
			to := n.server(long.node.Load().id)
			if err := n.raft.LeadershipTransferToServer(to.ID, to.Address).Error(); err != nil {
				t.Fatal(err)
			}
		}
		g.until("h1 holds a long lease", func() bool { return long.Left("a") > 2800*time.Millisecond })
		long.cutOff()
		leader = g.next(long)
		s := leader.propose(cluster.Command{Kind: cluster.KindBegin, At: time.Now(), Backend: "a", Operation: cluster.Failover})
		g.until("the barrier is passed", func() bool { done, _ := leader.BarrierPassed(s.Operation); return done })
		if left := long.Left("a"); left > 0 {
			t.Errorf("the barrier is passed while h1 holds a lease for %v", left)
		}
		g.until("the shorter lease is recorded", func() bool { return leader.State().Marks.Lease == time.Second })
	})
}

// TestNoLeaseOnRestoredPrimary checks that the leader records what the primary has replicated, and withholds the
// leases from a later postmaster that has started with less.
func TestNoLeaseOnRestoredPrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withServers(t, func(*group) {}, "h1", "h2")
		h2, s := g.members["h2"], g.leader().State()
		probe := func(started int64, run cluster.Run) {
			h2.report.Store(&cluster.Report{
				Managed: true,
				Local:   &cluster.Local{Backend: "h2", Server: cluster.ServerStandby, SystemID: s.SystemID, Timeline: s.Timeline, Streamed: 500},
				Probes: []cluster.ProbeResult{{
					Backend: "h1", Address: s.Backend("h1").Address, Ready: true, SystemID: s.SystemID, Timeline: s.Timeline,
					PostmasterAt: time.Unix(started, 0), Run: run,
				}},
			})
			time.Sleep(2 * writeInterval)
		}
		probe(1, cluster.Run{Origin: 100, Replicated: 500})
		probe(2, cluster.Run{Origin: 500})
		if left := h2.Left("h1"); left <= 0 {
			t.Errorf("after a crash, the lease lasts %v, want a lease", left)
		}
		probe(3, cluster.Run{Origin: 400})
		if left := h2.Left("h1"); left > 0 {
			t.Errorf("after a restore, the lease lasts %v, want none", left)
		}
	})
}
