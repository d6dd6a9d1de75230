package watchdog

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyThePrimaryContinues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withServers(t, func(g *group) { g.cfg.TwoHosts = TwoHostsPrimaryContinues }, "h1", "h2")
		h1, h2 := g.members["h1"], g.members["h2"]
		time.Sleep(time.Second)
		h2.cutOff()
		time.Sleep(2 * time.Second)
		neverLeases(10*time.Second, h2)
		h1.leases("h1")
		g.network.heal()
		g.united(2)

		// The partner may have taken over while h1 was off.
		h2.stop()
		h1.stop()
		h1.start()
		neverLeases(2*testStartWait, h1)
	})
}

func TestDifferentModesTakeNoAction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withServers(t, func(g *group) { g.members["h1"].tune = func(c *Config) { c.TwoHosts = TwoHostsPrimaryContinues } }, "h1", "h2")
		h1 := g.members["h1"]
		g.until("h1 reports the difference", func() bool { return h1.twoHostsFault() != "" })
		g.members["h2"].stop()
		time.Sleep(2 * time.Second)
		neverLeases(10*time.Second, h1)
	})
}

// TestTwoHostsAppliesOnlyToTwoMembers gives h1 another value than the other members, and then the same one.
func TestTwoHostsAppliesOnlyToTwoMembers(t *testing.T) {
	for _, tc := range []struct {
		members string // w is a witness
		applies bool
	}{{"h1 h2", true}, {"h1 w", false}, {"h1 h2 w", false}, {"h1 h2 h3", false}} {
		for _, others := range []string{TwoHostsWait, TwoHostsPrimaryContinues} {
			t.Run(tc.members+" "+others, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					names := strings.Fields(tc.members)
					g := withServers(t, func(g *group) {
						g.cfg.TwoHosts, g.members["h1"].tune = others, func(c *Config) { c.TwoHosts = TwoHostsPrimaryContinues }
						if i := slices.Index(names, "w"); i >= 0 {
							g.cfg.Members[i].Witness, g.members["w"].deps.Witness = true, true
						}
					}, names...)
					h1, differs := g.members["h1"], others == TwoHostsWait
					time.Sleep(2 * time.Second)
					r := h1.Watchdog.report()
					if _, compared := r.Keys["watchdog.two_hosts"]; compared != tc.applies || (r.TwoHostsFault != "") != (tc.applies && differs) {
						t.Errorf("h1 reports the keys %v and the fault %q; want the key to be compared: %v", r.Keys, r.TwoHostsFault, tc.applies)
					}
					h1.cutOff()
					time.Sleep(30 * time.Second)
					if got, want := h1.Left("h1") > 0, tc.applies && !differs; got != want {
						t.Errorf("h1 continues alone: %v, want %v", got, want)
					}
				})
			})
		}
	}
}

// lead makes the member the leader of its pair.
func (m *member) lead() {
	m.g.t.Helper()
	if other := m.g.leader(); other != m {
		if err := other.Transfer(m.g.t.Context()); err != nil {
			m.g.t.Fatal(err)
		}
		m.g.next(other)
	}
	time.Sleep(time.Second)
}

// continuesAlone waits until the member has taken over and can commit.
func (m *member) continuesAlone() {
	m.g.t.Helper()
	m.g.until(m.name+" has taken over", func() bool { return len(m.State().Takeovers) > 0 })
}

func TestPrimaryContinuesAfterThePartnersDiskFails(t *testing.T) {
	for _, leader := range []string{"h1", "h2"} {
		for _, fault := range []string{"is full", "hangs"} {
			t.Run(leader+" leads and the disk "+fault, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var disk *slowDisk
					g := withServers(t, func(g *group) { g.cfg.TwoHosts, disk = TwoHostsPrimaryContinues, g.slowDisks()["h2"] }, "h1", "h2")
					defer close(disk.release)
					g.members[leader].lead()
					disk.full.Store(fault == "is full")
					disk.hangs.Store(fault == "hangs")
					g.members["h1"].continuesAlone()
				})
			})
		}
	}
}

func TestStuckPair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFencedPair(t, TwoHostsWait, nil)
		p.h1.lead()
		for _, want := range []string{"h2h1", ""} {
			p.disks["h2"].full.Store(want != "")
			time.Sleep(15 * time.Second)
			for _, m := range []*member{p.h1, p.h2} {
				if broken, healthy := m.Stuck(); broken+healthy != want {
					t.Errorf("%s: Stuck() = %q, %q; want %q", m.name, broken, healthy, want)
				}
			}
		}
	})
}

func TestUnsteadyPartnerGetsNoVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withServers(t, func(g *group) { g.cfg.TwoHosts = TwoHostsPrimaryContinues }, "h1", "h2")
		h1, h2 := g.members["h1"], g.members["h2"]
		time.Sleep(time.Second)
		h2.cutOff()
		h1.continuesAlone()
		for range 3 {
			g.network.heal()
			time.Sleep(g.cfg.timers().Probation() / 2)
			if got := h1.Voters(); len(got) != 1 {
				t.Fatalf("the voters are %v, want only h1", got)
			}
			h2.cutOff()
			time.Sleep(time.Second)
		}
		g.network.heal()
		g.united(2)
	})
}

func TestPartnerLosesItsDataDir(t *testing.T) {
	for _, mode := range []string{TwoHostsWait, TwoHostsPrimaryContinues, TwoHostsFence} {
		t.Run(mode, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newFencedPair(t, mode, nil)
				if err := errors.Join(p.h2.stop(), os.RemoveAll(p.h2.dir)); err != nil {
					t.Fatal(err)
				}
				p.h2.start()
				if mode == TwoHostsWait {
					p.h1.mustTakeOver()
				}
				p.united(2)
				p.wantOff()
			})
		})
	}
}
