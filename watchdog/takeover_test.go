package watchdog

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog/takeover"
)

const testStartWait = 10 * time.Second

// withServers starts a group in which each member has a server. The server of h1 is the primary.
func withServers(t *testing.T, prepare func(*group), names ...string) *group {
	t.Helper()
	g := newGroup(t, names...)
	for _, m := range g.members {
		m.deps.StartWait = testStartWait
	}
	if prepare != nil {
		prepare(g)
	}
	g.start()
	c := configure(names...)
	for i := range c.Backends {
		c.Backends[i].Agent = names[i]
	}
	leader := g.leader()
	leader.propose(c)
	leader.propose(adopt("h1"))
	g.united(len(names))
	return g
}

// united waits until all running members have a lease in one cluster with the given number of voters.
func (g *group) united(voters int) {
	g.t.Helper()
	g.until("the members are united", func() bool {
		all := g.running()
		for _, m := range all {
			if m.Left("h1") <= 0 || len(m.Voters()) != voters || !m.paired.Load() || m.node.Load().clusterID() != all[0].node.Load().clusterID() {
				return false
			}
		}
		return true
	})
}

// mustTakeOver waits until the member has lost its majority, and then takes over.
func (m *member) mustTakeOver() {
	m.g.t.Helper()
	m.g.until(m.name+" has no majority", func() bool { return !m.quorum() && time.Since(m.LeaseEnd()) > time.Second })
	if err := m.Takeover(m.g.t.Context(), true, "test"); err != nil {
		m.g.t.Fatal(err)
	}
	m.leases("h1")
}

// neverLeases fails the test if one of the members has a lease within the given time.
func neverLeases(d time.Duration, members ...*member) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		for _, m := range members {
			if m.Left("h1") > 0 {
				m.g.t.Fatalf("%s has a lease", m.name)
			}
		}
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want an error with %q", err, text)
	}
}

func TestTakeoverOfTheLastOfThree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withServers(t, nil, "h1", "h2", "h3")
		h1, h2, h3 := g.members["h1"], g.members["h2"], g.members["h3"]
		wantError(t, h2.Takeover(t.Context(), true, ""), "has a majority")
		before := h2.State()
		h1.stop()
		h3.stop()
		time.Sleep(2 * time.Second)
		wantError(t, h2.Takeover(t.Context(), false, ""), "--accept-loss")
		h2.mustTakeOver()
		if s := h2.State(); s.Events[0] != before.Events[0] || s.Successor != "h2" {
			t.Fatalf("the state after the takeover is %+v", s)
		}

		// The other two are a majority of the old cluster, but must wait for h2.
		h2.cutOff()
		g.start("h1", "h3")
		neverLeases(testStartWait-time.Second, h1, h3)
		g.network.heal()
		g.united(3)

		// A restart next to a lost host does not wait, because a running member vouches for the cluster.
		h1.stop()
		h3.stop()
		began := time.Now()
		h3.start()
		g.united(3)
		if took := time.Since(began); took >= testStartWait {
			t.Errorf("h3 has voted after %v", took)
		}
	})
}

// TestTakeoverNeedsAProbeOfEachServer checks that a server without a probe does not count as silent.
func TestTakeoverNeedsAProbeOfEachServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withServers(t, func(g *group) {
			g.members["h2"].deps.ProbeAll = func(context.Context) map[string]cluster.Observation {
				return map[string]cluster.Observation{"h1": {}, "h2": {}}
			}
		}, "h1", "h2", "h3")
		h2 := g.members["h2"]
		h2.cutOff()
		g.until("h2 has no majority", func() bool { return !h2.quorum() && time.Since(h2.LeaseEnd()) > time.Second })
		wantError(t, h2.Takeover(t.Context(), true, ""), "h3 has not been probed")
	})
}

// TestTakeoverRemembersStoppedServers starts one of two sites without its servers. Its members learn of each other's WAL
// while they wait.
func TestTakeoverRemembersStoppedServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withServers(t, func(g *group) {
			for name, end := range map[string]cluster.LSN{"h2": 200, "h3": 300} {
				m := g.members[name]
				m.deps.ProbeAll = func(context.Context) map[string]cluster.Observation {
					return map[string]cluster.Observation{"h1": {}, "h2": {}, "h3": {}}
				}
				m.deps.Report = func() cluster.Report {
					files := &cluster.WALExtent{SystemID: adopt("h1").SystemID, Timeline: 1, Low: end - 10, High: end}
					return cluster.Report{Local: &cluster.Local{Server: cluster.ServerStopped, WAL: files}}
				}
			}
		}, "h1", "h2", "h3")
		h1, h2, h3 := g.members["h1"], g.members["h2"], g.members["h3"]
		h2.propose(cluster.Command{Kind: cluster.KindSites, Sites: map[string]string{"h1": "east", "h2": "west", "h3": "west"}})
		g.until("h3 knows the sites", func() bool { return h3.State().HasSites() })
		h1.stop()
		g.network.off.Store(g.cfg.member("h1").Address, true)
		h2.stop()
		h3.stop()
		g.start("h2", "h3")
		neverLeases(2*testStartWait, h2, h3) // the hosts have not booted
		wantError(t, h2.Takeover(t.Context(), true, ""), "take over on h3")

		h2.stop()
		time.Sleep(testStartWait)
		if plan, err := h3.PlanTakeover(t.Context()); err != nil || plan.Stopped != "" || h3.TakeoverHost(nil) != "h3" {
			t.Fatalf("h3 advises %q and refuses with %q, %v; want h3 and no refusal", h3.TakeoverHost(nil), plan.Stopped, err)
		}

		// The server of h2 may have received WAL while h3 could not see it.
		g.network.off.Store(g.cfg.member("h2").Address, true)
		time.Sleep(testStartWait)
		g.network.off.Delete(g.cfg.member("h2").Address)
		wantError(t, h3.Takeover(t.Context(), true, ""), "the host of h2 is on, but its WAL cannot be read")
		wantError(t, h3.TakeoverIgnoringStopped(t.Context(), false, ""), "the WAL of h2 is ignored")
		if err := h3.TakeoverIgnoringStopped(t.Context(), true, ""); err != nil {
			t.Fatal(err)
		}
		h3.leases("h1")
		for _, m := range h3.Status(t.Context()).Members {
			if want := m.Name != "h3"; m.NoVote != want {
				t.Errorf("NoVote of %s is %t, want %t", m.Name, m.NoVote, want)
			}
		}
	})
}

func TestSplitStopsBothParts(t *testing.T) {
	for name, split := range map[string]func(h1, h2 *member){
		"two takeovers": func(h1, h2 *member) {
			h1.cutOff()
			h1.mustTakeOver()
			h2.mustTakeOver()
		},
		"the old majority resumes": func(h1, h2 *member) {
			h1.stop()
			h1.g.members["h3"].stop()
			h2.mustTakeOver()
			h2.cutOff()
			h1.g.start("h1", "h3")
			h1.leases("h1")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				names := []string{"h1", "h2", "h3"}
				if name == "two takeovers" {
					names = names[:2]
				}
				g := withServers(t, nil, names...)
				h1, h2 := g.members["h1"], g.members["h2"]
				wantError(t, h1.Rejoin(t.Context()), "has not split")
				split(h1, h2)
				g.network.heal()
				g.until("h1 reaches h2 again", func() bool { return h1.links.steady(h1.links.to("h2")[0], time.Now()) })
				nonce := nonceRequest{To: h2.node.Load().id, Term: 1000}
				wantError(t, h1.caller.call(t.Context(), h2.node.Load().address, "nonce", nonce, &nonceResponse{}), "a takeover has separated")
				time.Sleep(4 * time.Second)
				neverLeases(2*time.Second, g.running()...)

				// Neither a new cut nor a restart ends the split.
				h2.cutOff()
				h2.stop()
				h2.start()
				neverLeases(testStartWait+4*time.Second, g.running()...)
				g.network.heal()
				for _, m := range g.followers(h2) {
					if err := m.Rejoin(t.Context()); err != nil {
						t.Fatal(err)
					}
				}
				g.united(len(names))
				if all := h1.State().Takeovers; len(all) != 1 || all[0].Member != "h2" {
					t.Errorf("h1 has the takeovers %+v", all)
				}
			})
		})
	}
}

// stopInOrder stops the member as the program does.
func (m *member) stopInOrder() {
	m.g.t.Helper()
	ctx := m.g.t.Context()
	if err := errors.Join(m.Transfer(ctx), m.Leave(ctx)); err != nil {
		m.g.t.Fatal(err)
	}
	time.Sleep(time.Second) // the process still requests leases, which must not restore its vote
	m.stop()
}

func TestStoppingMemberHandsBackItsVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withServers(t, nil, "h1", "h2")
		h1, h2 := g.members["h1"], g.members["h2"]
		for _, leader := range []*member{h1, h2} {
			if other := g.leader(); other != leader {
				if err := other.Transfer(t.Context()); err != nil {
					t.Fatal(err)
				}
				g.next(other)
			}
			h2.stopInOrder()
			time.Sleep(5 * time.Second)
			if h1.Left("h1") <= 0 {
				t.Fatal("h1 has lost its lease")
			}
			h2.start()
			g.united(2)
		}
		h1.stopInOrder()
		time.Sleep(2 * time.Second)
		neverLeases(5*time.Second, h2)
	})
}

func TestLinksAreCheckedAfterATakeover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withServers(t, nil, "h1", "h2")
		h1, h2 := g.members["h1"], g.members["h2"]
		h2.cutOff()
		h1.mustTakeOver()
		g.network.heal()
		g.united(2)
		g.until("both links are up", func() bool {
			return h1.Links()[0].State == cluster.LinkUp && h2.Links()[0].State == cluster.LinkUp
		})
	})
}

// A stopping member closes raft.db before its port, and responds to the others in between.
func TestStoppingMemberIsNoRival(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withServers(t, nil, "h1", "h2")
		h1, h2 := g.members["h1"], g.members["h2"]
		h2.stop()
		h1.mustTakeOver()
		h2.start()
		g.united(2)
		h2.stop()
		h, err := h2.info()
		if got := h1.relation(h1.node.Load(), h); err != nil || got != takeover.Same {
			t.Errorf("got the relation %d and the error %v, want %d", got, err, takeover.Same)
		}
	})
}

// Without the acceptance, the lost members could not rejoin, and their return would stop the cluster as a split.
func TestTakeoverWithoutAServerNeedsAcceptedLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		for _, m := range g.members {
			m.deps.StartWait = testStartWait
		}
		g.start()
		for _, c := range []cluster.Command{configure("h1"), {Kind: cluster.KindFormat, Format: cluster.Format}, adopt("h1")} {
			g.leader().propose(c)
		}
		g.united(3)
		h2 := g.members["h2"]
		g.members["h1"].stop()
		g.members["h3"].stop()
		time.Sleep(3 * time.Second)
		if err := h2.Takeover(t.Context(), false, ""); err == nil {
			g.start("h1")
			time.Sleep(5 * time.Second)
			t.Fatalf("the takeover was not refused; split: %q", h2.Split())
		}
		h2.mustTakeOver()
		g.start("h1", "h3")
		g.united(3)
	})
}
