package drbd

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/drbdpair"
)

// onBothVersions runs a test on the simulations of DRBD 8.4 and 9. The test starts with h1 as the owner and
// both disks up to date.
func onBothVersions(t *testing.T, name string, test func(*testing.T, *rig)) {
	for version, nine := range map[string]bool{"8.4": false, "9": true} {
		t.Run(name+" on "+version, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				c.with(func(p *drbdpair.Pair) { p.Nine = nine })
				c.give(t, "h1")
				time.Sleep(3 * time.Second)
				test(t, c)
			})
		})
	}
}

// drbdadm runs a drbdadm command on host n, as an operator would.
func (c *rig) drbdadm(t *testing.T, n int, command string) {
	t.Helper()
	c.with(func(p *drbdpair.Pair) {
		if output, code := p.Host(n).Run("drbdadm", command, drbdpair.Resource); code != 0 {
			t.Errorf("drbdadm %s ends with %d: %s", command, code, output)
		}
	})
}

func (c *rig) wantTrouble(t *testing.T, n int, want string) {
	t.Helper()
	if got := c.keepers[n].Report().Trouble; !strings.Contains(got, want) {
		t.Errorf("%s reports %q, want %q", hosts[n], got, want)
	}
}

// idles checks that the Keepers take no further step and leave the record unchanged.
func (c *rig) idles(t *testing.T) {
	t.Helper()
	var epoch uint64
	c.with(func(*drbdpair.Pair) { epoch, c.mu.steps = c.mu.epoch, [2]int{} })
	time.Sleep(time.Minute)
	c.with(func(*drbdpair.Pair) {
		if c.mu.epoch != epoch || c.mu.steps != [2]int{} {
			t.Errorf("got %d changes of the record and the steps %v, want none", c.mu.epoch-epoch, c.mu.steps)
		}
	})
}

// sync waits for the hosts to connect, completes the resynchronization, and waits until the record reflects
// it.
func (c *rig) sync() {
	time.Sleep(20 * time.Second)
	c.with((*drbdpair.Pair).Sync)
	time.Sleep(3 * time.Second)
}

func TestFailedDiskIsAttachedAgain(t *testing.T) {
	onBothVersions(t, "waiting host", func(t *testing.T, c *rig) {
		c.with(func(p *drbdpair.Pair) { p.Host(1).FailDisk(); p.Host(0).Write() })
		c.sync()
		c.holds(t, 0, "h1", "h2")
	})
	onBothVersions(t, "former holder", func(t *testing.T, c *rig) {
		c.with(func(p *drbdpair.Pair) { p.Host(0).FailDisk(); p.Host(0).Write() })
		time.Sleep(3 * time.Second)
		c.stop[0]()
		c.with(func(p *drbdpair.Pair) { p.Host(0).Run("umount", "/data") })
		c.drbdadm(t, 0, "secondary")
		c.give(t, "h2")
		time.Sleep(3 * time.Second) // let h2 become the primary before h1 attaches its disk
		c.start(t, 0)
		c.sync()
		c.holds(t, 1, "h2", "h1")
	})
}

func TestSuspendIO(t *testing.T) {
	onBothVersions(t, "holder", func(t *testing.T, c *rig) {
		c.drbdadm(t, 0, "suspend-io")
		c.idles(t)
		c.holds(t, 0, "h1", "h2")
		c.wantTrouble(t, 0, "drbdadm resume-io r0")
		if c.writes(0) {
			t.Error("writes go on")
		}
	})
	onBothVersions(t, "the other host is lost meanwhile", func(t *testing.T, c *rig) {
		c.drbdadm(t, 0, "suspend-io")
		c.with(func(p *drbdpair.Pair) { p.Cut(); p.Notice() })
		time.Sleep(2 * time.Second)
		c.holds(t, 0, "h1") // the record must change now, because resume-io does not call the handler
		c.idles(t)
		if c.writes(0) {
			t.Error("writes go on")
		}
		if c.drbdadm(t, 0, "resume-io"); !c.writes(0) {
			t.Error("writes do not go on after resume-io")
		}
	})
	onBothVersions(t, "next holder", func(t *testing.T, c *rig) {
		c.drbdadm(t, 1, "suspend-io")
		c.give(t, "h2")
		time.Sleep(5 * time.Second)
		c.wantTrouble(t, 1, "drbdadm resume-io r0")
		c.drbdadm(t, 1, "resume-io")
		time.Sleep(3 * time.Second)
		c.holds(t, 1, "h1", "h2")
	})
	onBothVersions(t, "the server fails over meanwhile", func(t *testing.T, c *rig) {
		c.drbdadm(t, 0, "suspend-io")
		c.with(func(p *drbdpair.Pair) { p.Host(0).Write() })
		c.give(t, "h2")
		c.sync()
		if !c.writes(1) {
			t.Fatalf("h2 does not write: %+v", c.keepers[1].Report())
		}
		c.with(func(p *drbdpair.Pair) {
			if len(p.Acknowledged) > 0 {
				t.Error("the suspended write was acknowledged on the former holder")
			}
		})
	})
}

// TestShutdownOfAPrimaryOfNine checks that the peer can take over from a DRBD 9 primary that shuts down only
// if the server was moved first.
func TestShutdownOfAPrimaryOfNine(t *testing.T) {
	for _, moved := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t)
			c.with(func(p *drbdpair.Pair) { p.Nine = true })
			c.give(t, "h1")
			time.Sleep(3 * time.Second)
			if moved {
				c.give(t, "h2")
				time.Sleep(3 * time.Second)
			}
			c.stop[0]()
			c.with(func(p *drbdpair.Pair) { p.Host(0).Shutdown() })
			if !moved {
				c.give(t, "h2")
			}
			time.Sleep(GiveUpWait + 3*time.Second)
			if c.writes(1) != moved {
				t.Errorf("moved first: %t; h2 has %+v", moved, c.keepers[1].Report())
			}
		})
	}
}

// TestFrozenPrimaryOfNineMeetsANewerOne restores the DRBD connection before the former owner has seen the new
// record. It checks that the former owner does not continue on its Outdated disk.
func TestFrozenPrimaryOfNineMeetsANewerOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.with(func(p *drbdpair.Pair) { p.Nine = true })
		c.give(t, "h1")
		time.Sleep(3 * time.Second)
		stale, _ := c.keepers[0].deps.Record()
		c.stop[0]()
		c.with(func(p *drbdpair.Pair) { p.Cut(); p.Notice(); p.Host(0).Write() })
		c.give(t, "h2")
		time.Sleep(3 * time.Second)
		c.with(func(p *drbdpair.Pair) {
			p.Host(1).Write()
			if p.Join(); p.Host(0).Degraded != 1 {
				t.Fatalf("the model has not called pri-on-incon-degr: %v", p.Host(0))
			}
		})
		look, err := c.keepers[0].deps.Look(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if step := Next(ViewOf(stale, "h1", look)); step.Action != None || !strings.Contains(step.Trouble, "Outdated") {
			t.Errorf("got %+v, want no attempt to go on with an Outdated disk", step)
		}
		if (Report{Look: look, Term: stale.Term}).Usable(stale, "h1") {
			t.Error("the server may run on a disk whose writes fail")
		}
		c.start(t, 0)
		c.sync()
		c.holds(t, 1, "h2", "h1")
		c.with(func(p *drbdpair.Pair) {
			if len(p.Acknowledged) != 1 || len(p.Host(0).Lacks()) > 0 {
				t.Errorf("acknowledged are %v and h1 lacks %v; want only the write of h2, on both disks", p.Acknowledged, p.Host(0).Lacks())
			}
		})
	})
}

// TestAbandonLeavesTheOtherDiskUpToDate checks that the next owner's disk stays usable if the former owner
// abandons its writes while still connected.
func TestAbandonLeavesTheOtherDiskUpToDate(t *testing.T) {
	onBothVersions(t, "connected", func(t *testing.T, c *rig) {
		c.stop[0]()
		c.stop[1]()
		if err := c.services[0].Do(t.Context(), Abandon, false); err != nil {
			t.Fatal(err)
		}
		if l, err := c.services[1].Look(t.Context()); err != nil || l.Disk != UpToDate {
			t.Errorf("h2 has %+v, %v; want an UpToDate disk", l, err)
		}
	})
}
