package drbd

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/testing/drbdpair"
)

var hosts = [2]string{"h1", "h2"}

// rig is a simulated DRBD pair with an ownership record and a Keeper on each host.
type rig struct {
	mu struct {
		sync.Mutex // also guards the pair, which is not safe for concurrent use
		record     diskowner.Disk
		epoch      uint64
		split      bool   // whether the leader reports a split brain
		steps      [2]int // number of steps that each host has taken
		blind      bool   // if set, every inspection fails
	}
	pair     *drbdpair.Pair
	changed  notify.Notifier
	keepers  [2]*Keeper
	services [2]*Service
	stop     [2]context.CancelFunc
}

func newCluster(t *testing.T) *rig {
	c := &rig{pair: drbdpair.New()}
	c.mu.record.Hosts = hosts[:]
	for n := range hosts {
		s := serviceOn(c.pair.Host(n))
		c.services[n] = s
		c.keepers[n] = NewKeeper(Deps{
			Self: hosts[n], Logger: slog.New(slog.DiscardHandler), Changed: c.changed.Next,
			Split:  func() bool { c.mu.Lock(); defer c.mu.Unlock(); return c.mu.split },
			Record: func() (diskowner.Disk, uint64) { c.mu.Lock(); defer c.mu.Unlock(); return c.mu.record, c.mu.epoch },
			Look: func(ctx context.Context) (Look, error) {
				c.mu.Lock()
				defer c.mu.Unlock()
				if c.mu.blind {
					return Look{}, errors.New("it has not ended")
				}
				return s.Look(ctx)
			},
			AwaitUnfence: func(ctx context.Context) error { s.handle(ctx, request{Await: true}); return nil },
			Do: func(ctx context.Context, action Action, alone bool) error {
				c.mu.Lock()
				defer c.mu.Unlock()
				c.mu.steps[n]++
				return s.Do(ctx, action, alone)
			},
			Rely: func(_ context.Context, term uint64, on string) error {
				return c.change(func(d diskowner.Disk, epoch uint64) (diskowner.Disk, error) { return d.Rely(hosts[n], term, on, epoch) })
			},
			Rejoin: func(_ context.Context, term, seen uint64) error {
				return c.change(func(d diskowner.Disk, _ uint64) (diskowner.Disk, error) {
					return d.Rejoin(hosts[n], term, d.Other(hosts[n]), seen)
				})
			},
		})
		c.start(t, n)
	}
	return c
}

func (c *rig) start(t *testing.T, n int) {
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() { defer close(ended); _ = c.keepers[n].Run(ctx) }()
	c.stop[n] = func() { cancel(); <-ended }
	t.Cleanup(c.stop[n])
}

func (c *rig) change(f func(diskowner.Disk, uint64) (diskowner.Disk, error)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	next, err := f(c.mu.record, c.mu.epoch+1)
	if err == nil {
		c.mu.record = next
		c.mu.epoch++
		c.changed.Notify()
	}
	return err
}

func (c *rig) give(t *testing.T, host string) {
	t.Helper()
	if err := c.change(func(d diskowner.Disk, _ uint64) (diskowner.Disk, error) { return d.Give(host) }); err != nil {
		t.Fatal(err)
	}
}

// with calls f on the pair while no Keeper can access it.
func (c *rig) with(f func(*drbdpair.Pair)) { c.mu.Lock(); defer c.mu.Unlock(); f(c.pair) }

func (c *rig) writes(n int) bool { c.mu.Lock(); defer c.mu.Unlock(); return c.pair.Host(n).Writes() }

func (c *rig) current() []string { c.mu.Lock(); defer c.mu.Unlock(); return c.mu.record.Current }

func (c *rig) holds(t *testing.T, n int, current ...string) {
	t.Helper()
	if !c.keepers[n].Usable() || c.keepers[1-n].Usable() {
		t.Errorf("usable: h1 %t, h2 %t; want only %s\n%v\n%v", c.keepers[0].Usable(), c.keepers[1].Usable(), hosts[n], c.pair.Host(0), c.pair.Host(1))
	}
	if got := c.current(); !slices.Equal(got, current) {
		t.Errorf("the record says that %v are current, want %v", got, current)
	}
}

func TestPlannedMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.give(t, "h1")
		time.Sleep(3 * time.Second)
		c.holds(t, 0, "h1", "h2")
		c.give(t, "h2")
		time.Sleep(5 * time.Second)
		c.holds(t, 1, "h1", "h2")
	})
}

// TestALookFails checks that the server may keep running when an inspection fails, as it can on a busy host.
// That ends when the other host becomes the owner.
func TestALookFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.give(t, "h1")
		time.Sleep(3 * time.Second)
		c.with(func(*drbdpair.Pair) { c.mu.blind = true })
		time.Sleep(3 * time.Second)
		if !c.keepers[0].Usable() || c.keepers[0].Report().Trouble == "" {
			t.Errorf("got %+v, want a server that goes on, and trouble", c.keepers[0].Report())
		}
		c.give(t, "h2")
		time.Sleep(3 * time.Second)
		if c.keepers[0].Usable() {
			t.Error("h2 is to hold the disk, and the server on h1 goes on")
		}
	})
}

func TestHolderIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.give(t, "h1")
		time.Sleep(3 * time.Second)
		c.stop[0]()
		c.with(func(p *drbdpair.Pair) { p.Host(0).PowerOff(); p.Notice() })
		c.give(t, "h2")
		time.Sleep(3 * time.Second)
		if !c.keepers[1].Usable() || !slices.Equal(c.current(), []string{"h2"}) {
			t.Errorf("h2 does not hold the disk: %+v, current %v", c.keepers[1].Report(), c.current())
		}
	})
}

// TestNobodyAnswersOnTheHolder checks a takeover from an owner whose pgproxy is dead while its disk is still
// connected. DRBD refuses a second primary until the connection is cut.
func TestNobodyAnswersOnTheHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.give(t, "h1")
		time.Sleep(3 * time.Second)
		c.stop[0]()
		c.give(t, "h2")
		time.Sleep(GiveUpWait - time.Second)
		if c.keepers[1].Usable() {
			t.Error("the link was cut before the holder had its time to give up the disk")
		}
		time.Sleep(4 * time.Second)
		if !c.keepers[1].Usable() || c.writes(0) {
			t.Errorf("want h2 to hold the disk, and h1 frozen:\n%v\n%v", c.pair.Host(0), c.pair.Host(1))
		}
		c.start(t, 0) // the old owner abandons its frozen writes and becomes the secondary
		time.Sleep(20 * time.Second)
		c.with(func(p *drbdpair.Pair) { p.Sync() })
		time.Sleep(5 * time.Second)
		c.holds(t, 1, "h2", "h1")
	})
}

// TestNine uses the output of DRBD 9 to check a planned move, a takeover from a connected owner, and the
// return of that owner.
func TestNine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.with(func(p *drbdpair.Pair) { p.Nine = true })
		c.give(t, "h2")
		time.Sleep(3 * time.Second)
		c.give(t, "h1")
		time.Sleep(5 * time.Second)
		c.holds(t, 0, "h2", "h1")
		c.stop[0]()
		c.give(t, "h2")
		time.Sleep(GiveUpWait + 3*time.Second)
		c.holds(t, 1, "h2")
		c.start(t, 0)
		time.Sleep(20 * time.Second)
		c.with(func(p *drbdpair.Pair) { p.Sync() })
		time.Sleep(3 * time.Second)
		c.holds(t, 1, "h2", "h1")
	})
}

func TestLinkIsCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.give(t, "h1")
		time.Sleep(3 * time.Second)
		c.with(func(p *drbdpair.Pair) {
			p.Cut()
			if p.Notice(); p.Host(0).Writes() {
				t.Error("writes go on before the record says that they are on one disk")
			}
		})
		time.Sleep(2 * time.Second)
		c.holds(t, 0, "h1")
		if !c.writes(0) {
			t.Error("writes do not go on")
		}
		err := c.change(func(d diskowner.Disk, _ uint64) (diskowner.Disk, error) { return d.Give("h2") })
		if err == nil || !strings.Contains(err.Error(), "lacks commits") {
			t.Errorf("h2 was given the disk that it lacks commits of: %v", err)
		}
		c.with(func(p *drbdpair.Pair) { p.Join(); p.Sync() })
		time.Sleep(3 * time.Second)
		c.holds(t, 0, "h1", "h2")
	})
}

// TestUnfenceIsAReasonToLook checks that DRBD's unfence-peer handler triggers an immediate inspection. The
// record changes according to that inspection, not because of the call itself.
func TestUnfenceIsAReasonToLook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		unfence := func() {
			synctest.Wait()
			c.services[0].handle(t.Context(), request{Unfence: drbdpair.Resource})
			synctest.Wait() // does not advance the clock
		}
		c.give(t, "h1")
		time.Sleep(3 * time.Second)
		c.with(func(p *drbdpair.Pair) { p.Cut(); p.Notice() })
		time.Sleep(2500 * time.Millisecond)
		c.with(func(p *drbdpair.Pair) { p.Join() })
		unfence()
		c.holds(t, 0, "h1")
		c.with(func(p *drbdpair.Pair) { p.Sync() })
		unfence()
		c.holds(t, 0, "h1", "h2")
	})
}

// TestHostsAreRenamed checks that the owner keeps the disk if the leader's configuration renames the hosts
// before their pgproxy is restarted.
func TestHostsAreRenamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		rename := func(one, two string) {
			_ = c.change(func(d diskowner.Disk, _ uint64) (diskowner.Disk, error) {
				return d.Rename([]string{one, two}, map[string]string{d.Hosts[0]: one, d.Hosts[1]: two}), nil
			})
			time.Sleep(3 * time.Second)
		}
		c.give(t, "h1")
		time.Sleep(3 * time.Second)
		rename("a", "b")
		if r := c.keepers[0].Report(); !r.Mounted || r.Role != Primary {
			t.Fatalf("the holder has given up the disk: %+v", r)
		}

		// Only the peer has a new name. Its disk must be recorded as out of date when it fails, even though
		// no writes freeze.
		rename("h1", "b")
		c.with(func(p *drbdpair.Pair) { p.Host(1).FailDisk() })
		time.Sleep(3 * time.Second)
		c.holds(t, 0, "h1")
	})
}

// TestDiskIsSetAside checks that the owner releases the disk when a standby is to replace the server, and
// that a host can take the disk again afterwards.
func TestDiskIsSetAside(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.give(t, "h1")
		time.Sleep(3 * time.Second)
		c.with(func(p *drbdpair.Pair) { p.Host(0).Write() })
		_ = c.change(func(d diskowner.Disk, _ uint64) (diskowner.Disk, error) { return d.SetAside(), nil })
		c.with(func(p *drbdpair.Pair) { p.Cut(); p.Notice() })
		time.Sleep(10 * time.Second)
		if r := c.keepers[0].Report(); r.Mounted || r.Role == Primary {
			t.Errorf("the disk is set aside, and h1 has it: %+v", r)
		}
		c.give(t, "h2")
		time.Sleep(5 * time.Second)
		c.holds(t, 1, "h2")
		c.with(func(p *drbdpair.Pair) {
			if lacks := p.Host(1).Lacks(); len(lacks) > 0 {
				t.Errorf("h2 lacks the writes %v", lacks)
			}
		})
	})
}

// lossAccepted makes h2 take over although it is missing writes that only h1 has.
func (c *rig) lossAccepted(t *testing.T) {
	t.Helper()
	if err := c.change(func(d diskowner.Disk, _ uint64) (diskowner.Disk, error) { return d.Accept("h2") }); err != nil {
		t.Fatal(err)
	}
	c.give(t, "h2")
}

// TestLossIsAccepted loses the only host with the last commits, and an operator accepts the loss. It checks
// that when that host returns, no data is discarded until the operator resolves the split brain.
func TestLossIsAccepted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.give(t, "h1")
		time.Sleep(3 * time.Second)
		c.with(func(p *drbdpair.Pair) { p.Cut(); p.Notice() })
		time.Sleep(3 * time.Second)
		c.with(func(p *drbdpair.Pair) { p.Host(0).Write() })
		c.stop[0]()
		c.with(func(p *drbdpair.Pair) { p.Host(0).PowerOff(); p.Join() })
		c.lossAccepted(t)
		time.Sleep(3 * time.Second)
		if !c.keepers[1].Usable() || !slices.Equal(c.current(), []string{"h2"}) {
			t.Fatalf("h2 does not hold the disk: %+v, current %v", c.keepers[1].Report(), c.current())
		}

		c.with(func(p *drbdpair.Pair) { p.Host(1).Write() })
		c.start(t, 0)
		time.Sleep(20 * time.Second)
		one, two := c.keepers[0].Report(), c.keepers[1].Report()
		if one.Connection == Connected || one.Ahead == 0 || two.Ahead == 0 || len(one.Generations) == 0 || slices.Contains(two.Generations, one.Generations[0]) {
			t.Fatalf("want a split brain with both sides' sizes:\n%+v\n%+v", one, two)
		}
		c.stop[1]()
		// After this restart, h2 is the later of the two hosts to try connecting.
		time.Sleep(10 * time.Second)
		c.start(t, 1)
		time.Sleep(time.Second)
		// The leader receives reports only at intervals, so every report must include the generations.
		for range 30 {
			time.Sleep(700 * time.Millisecond)
			if one := c.keepers[0].Report(); len(one.Generations) == 0 {
				t.Fatalf("h1 does not say what it has: %+v", one)
			}
		}
		c.mu.Lock()
		c.mu.split = true
		c.mu.Unlock()
		time.Sleep(5 * time.Second) // let a running step finish
		c.with(func(*drbdpair.Pair) { c.mu.steps = [2]int{} })
		time.Sleep(20 * time.Second)
		c.with(func(p *drbdpair.Pair) {
			if c.mu.steps[0] != 0 {
				t.Errorf("h1 has tried to connect %d times, and the operator was to say whose changes go", c.mu.steps[0])
			}
			if out, code := p.Host(0).Run("drbdadm", "connect", "--discard-my-data", drbdpair.Resource); code != 0 {
				t.Errorf("the operator's command ends with %d: %s", code, out)
			}
		})
		time.Sleep(20 * time.Second)
		c.with(func(p *drbdpair.Pair) { p.Sync() })
		time.Sleep(3 * time.Second)
		c.holds(t, 1, "h2", "h1")
	})
}

// TestOutdatedDiskIsForcedByTheOperator checks that pgproxy never forces the promotion of an Outdated disk,
// and that it continues after an operator has forced it.
func TestOutdatedDiskIsForcedByTheOperator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.give(t, "h1")
		time.Sleep(3 * time.Second)
		c.stop[1]()
		c.with(func(p *drbdpair.Pair) { p.Host(1).Run("drbdadm", "disconnect", drbdpair.Resource) })
		time.Sleep(3 * time.Second)
		c.stop[0]()
		c.with(func(p *drbdpair.Pair) { p.Host(0).PowerOff() })
		c.start(t, 1)
		c.lossAccepted(t)
		time.Sleep(20 * time.Second)
		const command = "drbdadm primary --force r0"
		if r := c.keepers[1].Report(); r.Role == Primary || !strings.HasSuffix(r.Trouble, command) {
			t.Fatalf("got %+v, want a host that waits for %s", r, command)
		}
		c.with(func(p *drbdpair.Pair) { p.Host(1).Run("drbdadm", strings.Fields(command)[1:]...) })
		time.Sleep(5 * time.Second)
		if !c.keepers[1].Usable() || !slices.Equal(c.current(), []string{"h2"}) {
			t.Errorf("h2 does not hold the disk: %+v, current %v", c.keepers[1].Report(), c.current())
		}
	})
}

// TestHalfACopyIsNotRecorded checks that an Inconsistent disk is never recorded as current. The only host
// with all writes returns before the operator forces the promotion, and fails again during the
// resynchronization.
func TestHalfACopyIsNotRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.give(t, "h1")
		time.Sleep(3 * time.Second)
		c.stop[1]()
		c.with(func(p *drbdpair.Pair) { p.Host(1).Run("drbdadm", "disconnect", drbdpair.Resource) })
		time.Sleep(3 * time.Second)
		c.with(func(p *drbdpair.Pair) { p.Host(0).Write() })
		c.stop[0]()
		c.with(func(p *drbdpair.Pair) { p.Host(0).PowerOff(); p.Host(1).Run("drbdadm", "adjust", drbdpair.Resource) })
		c.start(t, 1)
		c.lossAccepted(t)
		time.Sleep(20 * time.Second)
		c.start(t, 0)
		time.Sleep(20 * time.Second)
		c.with(func(p *drbdpair.Pair) { p.Host(1).Run("drbdadm", "primary", "--force", drbdpair.Resource) })
		time.Sleep(5 * time.Second)
		if r := c.keepers[1].Report(); !c.keepers[1].Usable() || r.Disk != Inconsistent {
			t.Fatalf("got %+v, want a server that works on the disk of h1", r)
		}
		c.stop[0]()
		c.with(func(p *drbdpair.Pair) { p.Host(0).PowerOff(); p.Notice() })
		time.Sleep(5 * time.Second)
		if got := c.current(); !slices.Equal(got, []string{"h1"}) {
			t.Errorf("the record says that %v have everything, want h1: %+v", got, c.keepers[1].Report())
		}
	})
}

// TestDiskOfTheHolderFails checks that an owner with a failed disk works on the peer's disk and can be moved
// to the peer. After the disk is replaced, it is recorded as current again.
func TestDiskOfTheHolderFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.give(t, "h1")
		time.Sleep(3 * time.Second)
		c.with(func(p *drbdpair.Pair) { p.Host(0).FailDisk() })
		time.Sleep(3 * time.Second)
		c.holds(t, 0, "h2")
		c.with(func(p *drbdpair.Pair) { p.Host(0).Run("drbdadm", "adjust", drbdpair.Resource); p.Sync() })
		time.Sleep(3 * time.Second)
		c.holds(t, 0, "h2", "h1")

		c.with(func(p *drbdpair.Pair) { p.Host(0).FailDisk() })
		time.Sleep(3 * time.Second)
		c.give(t, "h2")
		time.Sleep(15 * time.Second)
		c.with(func(p *drbdpair.Pair) { p.Sync() })
		time.Sleep(3 * time.Second)
		c.holds(t, 1, "h2", "h1")
	})
}
