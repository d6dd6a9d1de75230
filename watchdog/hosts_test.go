//go:build !race

// These tests change addresses, so they are excluded from race builds like TestAddressInTheFileChanges.

package watchdog

import (
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// listsOnlyItself gives the member a file with only its own entry.
func (m *member) listsOnlyItself(address string) {
	m.tune = func(c *Config) { c.Members, c.Bootstrap = []Member{{Name: m.name, Address: address}}, false }
}

// grown returns a cluster that h1 has created and to which the others were added one by one. Each file lists
// only its own member, and each member has published itself.
func grown(t *testing.T, names ...string) *group {
	t.Helper()
	g := newGroup(t, names...)
	first := g.members[names[0]]
	if err := os.MkdirAll(first.dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := PermitNewCluster(first.dir); err != nil {
		t.Fatal(err)
	}
	for i, name := range names {
		m := g.members[name]
		m.listsOnlyItself(name + ":9000")
		m.deps.StartWait = time.Minute
		if m == first {
			m.start()
			m.propose(configure("a", "b"))
			m.propose(adopt("a"))
		} else {
			m.start()
			first.mustAdd(name, name+":9000")
		}
		if got := len(first.Voters()); got != i+1 {
			t.Fatalf("%d voters after adding %s", got, name)
		}
		m.leases("a")
		m.propose(cluster.Command{Kind: cluster.KindHost, Host: &cluster.Host{Name: name, Address: name + ":9000"}})
	}
	g.undisturbed(first, time.Second)
	return g
}

func (m *member) mustAdd(name, address string) {
	m.g.t.Helper()
	synctest.Wait() // until the new member listens
	if err := m.Add(m.g.t.Context(), name, address, false); err != nil {
		m.g.t.Fatal(err)
	}
}

func (m *member) mustStop(loseData bool) {
	m.g.t.Helper()
	if err := m.stop(); err != nil {
		m.g.t.Fatal(err)
	}
	if loseData {
		if err := os.RemoveAll(m.dir); err != nil {
			m.g.t.Fatal(err)
		}
	}
}

// complete waits until every running member has a lease and a vote in one cluster.
func (g *group) complete() {
	g.t.Helper()
	g.until("all members vote", func() bool {
		return !slices.ContainsFunc(g.running(), func(m *member) bool { return !m.paired.Load() || len(m.Voters()) != len(g.running()) })
	})
	for _, m := range g.running() {
		m.leases("a")
	}
}

// TestMembersThatListOnlyThemselves changes each member of a cluster in each way.
func TestMembersThatListOnlyThemselves(t *testing.T) {
	changes := map[string]func(g *group, m *member){
		"all restart and one moves": func(g *group, m *member) {
			for _, o := range g.running() {
				o.mustStop(false)
			}
			m.listsOnlyItself("h9:9000")
			g.start()
		},
		"loses data_dir": func(_ *group, m *member) {
			m.mustStop(true)
			m.start()
		},
		"is replaced at a new address": func(g *group, m *member) {
			m.mustStop(true)
			m.listsOnlyItself("h9:9000")
			m.start()
			g.next(m).mustAdd(m.name, "h9:9000")
		},
		"takes over": func(g *group, m *member) {
			others := g.followers(m)
			for _, o := range others {
				o.mustStop(false)
			}
			g.until("the lease has ended", func() bool { return !m.quorum() && time.Now().After(m.LeaseEnd()) })
			if err := m.Takeover(g.t.Context(), true, "test"); err != nil {
				g.t.Fatal(err)
			}
			m.leases("a")
			for _, o := range others {
				o.start()
			}
		},
		"is removed and added again": func(g *group, m *member) {
			m.mustStop(true)
			leader := g.next(m)
			if err := leader.Remove(g.t.Context(), m.name); err != nil {
				g.t.Fatal(err)
			}
			g.until("no link leads to it", func() bool { return len(leader.Links()) == 1 })
			m.start()
			leader.mustAdd(m.name, m.name+":9000")
			g.until("a link leads to it", func() bool { return len(leader.Links()) == 2 })
		},
	}
	for what, change := range changes {
		for _, name := range []string{"h1", "h3"} {
			t.Run(name+" "+what, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					g := grown(t, "h1", "h2", "h3")
					began := time.Now()
					change(g, g.members[name])
					g.complete()
					if took := time.Since(began); took > 30*time.Second {
						t.Errorf("the members took %v to find each other", took)
					}
				})
			})
		}
	}
}

// TestFirstMemberCreatesOneCluster checks that the permission to create a cluster is used only once.
func TestFirstMemberCreatesOneCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := grown(t, "h1").members["h1"]
		m.mustStop(false)
		if err := setFilesAside(m.dir); err != nil {
			t.Fatal(err)
		}
		m.start()
		neverLeases(5*time.Second, m)
		if !m.node.Load().empty() {
			t.Error("h1 has created a second cluster")
		}
	})
}

// TestStartingMemberAwaitsUnlistedMembers checks S11 for members that the file does not list.
func TestStartingMemberAwaitsUnlistedMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := grown(t, "h1", "h2", "h3")
		for _, m := range g.running() {
			m.mustStop(false)
		}
		g.start("h1", "h2")
		neverLeases(5*time.Second, g.running()...)
		if got := g.members["h1"].Links(); len(got) != 2 {
			t.Errorf("without a leader, h1 has the links %v", got)
		}
	})
}

// TestNewMemberVotesOnlyWhenCaughtUp adds a second member that cannot connect to the first.
func TestNewMemberVotesOnlyWhenCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := grown(t, "h1")
		h1, h2 := g.members["h1"], &member{g: g, name: "h2", dir: memoryDir(t)}
		g.members["h2"] = h2
		h2.listsOnlyItself("h2:9000")
		h2.before = func(w *Watchdog) { w.dialer = newNetwork().dialer("h2") }
		h2.start()
		synctest.Wait()
		wantError(t, h1.Add(t.Context(), "h2", "h2:9000", false), "has not caught up")
		h2.mustStop(false)
		g.undisturbed(h1, 3*time.Second)
	})
}

// TestLeaderAdvertisesItsNewAddress checks that the followers call the leader at the address of its last reload.
func TestLeaderAdvertisesItsNewAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := grown(t, "h1", "h2")
		h1 := g.members["h1"]
		g.network.alias(spare+"h1:9000", "h1:9000", spare)
		h1.Configure(&Config{Members: []Member{{Name: "h1", Address: spare + "h1:9000"}}})
		for _, m := range g.running() {
			g.until(m.name+" knows the address", func() bool {
				_, address := splitAddress(m.leaderAddress())
				return address == spare+"h1:9000"
			})
		}
		g.undisturbed(h1, 2*time.Second)
	})
}
