package watchdog

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// The kinds of a virtualSilence. A lost carrier concerns a separate network for the clients.
const (
	blackout    = "blackout"
	oneWayLoss  = "one-way-loss"
	hostPause   = "pause"
	lostCarrier = "lost-carrier"
	diskStall   = "disk-stall"
)

// virtualSilence is an interruption of some hosts of a virtualCluster.
type virtualSilence struct {
	kind   string
	hosts  []string
	length time.Duration
	began  time.Time
}

// hides returns how long the probes between two hosts have failed. They succeed half a second after the silence.
func (s *virtualSilence) hides(a, b string) time.Duration {
	if s == nil || a == b || s.kind == diskStall || s.kind == lostCarrier || time.Since(s.began) > s.length+time.Second/2 ||
		!slices.Contains(s.hosts, a) && !slices.Contains(s.hosts, b) {
		return 0
	}
	return time.Since(s.began)
}

// offline returns how long a host has had no carrier.
func (s *virtualSilence) offline(host string) time.Duration {
	if s == nil || s.kind != lostCarrier || time.Since(s.began) > s.length || !slices.Contains(s.hosts, host) {
		return 0
	}
	return time.Since(s.began)
}

// interrupt begins a silence, which ends by itself.
func (c *virtualCluster) interrupt(kind string, length time.Duration, hosts ...string) {
	c.t.Logf("%s: %s of %v for %v; %s leads", time.Now().Format(time.StampMilli), kind, hosts, length, c.leader().name)
	c.silence.Store(&virtualSilence{kind, hosts, length, time.Now()})
	for _, h := range c.hosts {
		switch {
		case !slices.Contains(hosts, h.name):
		case kind == diskStall:
			go h.stall(length)
		case kind == oneWayLoss:
			for _, other := range c.hosts {
				c.network.cutOneWay(h.name, other.name)
			}
		case kind == hostPause:
			h.paused.begin(length)
			h.stalled.begin(length)
			fallthrough
		case kind == blackout:
			h.cutOff()
		}
	}
	time.AfterFunc(length, c.network.heal)
}

// watchClients models the sessions of each member for the given time. It checks S1 and S2, and returns the members that
// have given up their sessions.
func (c *virtualCluster) watchClients(length time.Duration) (gaveUp []string) {
	tenures := map[string]uint64{}
	for _, h := range c.hosts {
		tenures[h.name] = h.Tenure()
	}
	for began := time.Now(); time.Since(began) < length; time.Sleep(10 * time.Millisecond) {
		passed := slices.ContainsFunc(c.hosts, func(h *virtualHost) bool {
			o := h.State().Operation
			return o != nil && o.Phase == cluster.PhaseDetach
		})
		for _, h := range c.hosts {
			if slices.Contains(gaveUp, h.name) {
				continue
			}
			if h.Kept(virtualPrimary) <= 0 || h.Tenure() != tenures[h.name] {
				gaveUp = append(gaveUp, h.name)
			} else if passed && h.Left(virtualPrimary) > 0 {
				c.t.Fatalf("%s uses the primary after the barrier, want its sessions suspended or ended", h.name)
			}
		}
	}
	return gaveUp
}

// eventsSince returns the leader's events of the given kinds that are newer than the state before.
func (c *virtualCluster) eventsSince(before *cluster.State, kinds ...cluster.EventKind) (texts []string) {
	for _, e := range c.leader().State().Events {
		if e.Epoch > before.Epoch && slices.Contains(kinds, e.Kind) {
			texts = append(texts, e.Text())
		}
	}
	return texts
}

// wantHarmless checks that a silence ends no session or member, moves nothing and shows no problem.
func (c *virtualCluster) wantHarmless(kind string, length time.Duration, hosts ...string) {
	before := c.leader().State()
	c.interrupt(kind, length, hosts...)
	watched := length + 5*time.Second
	var operators sync.WaitGroup
	for _, h := range c.hosts {
		operators.Go(func() {
			for began := time.Now(); time.Since(began) < watched; time.Sleep(time.Second / 2) {
				h.paused.wait()
				if err := c.shownProblem(c.t.Context(), h); err != nil {
					c.t.Errorf("after %v: %v, want no problem", time.Since(began), err)
					return
				}
			}
		})
	}
	if gaveUp := c.watchClients(watched); gaveUp != nil {
		c.t.Errorf("%v have ended their sessions, want none to", gaveUp)
	}
	operators.Wait()
	c.must(c.problem(c.t.Context()))
	if harm := c.eventsSince(before, cluster.EventAddressHeld, cluster.EventFailoverBegins, cluster.EventTrouble); harm != nil {
		c.t.Errorf("got the events %q, want none", harm)
	}
	noticed := kind != lostCarrier && length > c.keys.Lease+stalledWrite
	got := c.eventsSince(before, cluster.EventTolerated)
	if len(got) > 1 || noticed && (len(got) == 0 || !slices.ContainsFunc(hosts, func(h string) bool { return strings.Contains(got[0], h) })) {
		c.t.Errorf("got the events %q, want one that names %v", got, hosts)
	}
}

// TestVirtualSilences checks that a drawn silence below the tolerance does no harm, and that a slightly longer one, or a
// crash during it, breaks no safety rule.
func TestVirtualSilences(t *testing.T) {
	const ms = time.Millisecond
	kinds, count := []string{blackout, hostPause, diskStall, oneWayLoss, lostCarrier}, cmp.Or(*draws, 42)
	if testing.Short() {
		count = cmp.Or(*draws, 3)
	}
	for seed := *firstDraw; seed < *firstDraw+count; seed++ {
		rng, kind := rand.New(rand.NewPCG(seed, 2)), kinds[(seed-1)%uint64(len(kinds))]
		in := installation{[]int{2, 3, 3, 3, 5}[rng.IntN(5)], timerKeys(timing.DefaultHeartbeat, timing.DefaultLease), ms, rng.IntN(3) == 0}
		in.keys.Tolerance = []time.Duration{time.Second, timing.DefaultTolerance, timing.DefaultTolerance, timing.MaxTolerance}[rng.IntN(4)]
		if in.sites = in.sites && in.size > 2; in.sites {
			in.roundTrip = time.Duration(5+rng.IntN(35)) * ms
		}
		t.Run(fmt.Sprint("seed-", seed, "/", kind), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newVirtualCluster(t, in, rng)
				var hosts []string
				for _, i := range rng.Perm(in.size)[:1+rng.IntN(in.size)] {
					hosts = append(hosts, c.hosts[i].name)
				}
				limit := in.keys.Tolerance
				if kind == diskStall {
					limit = timing.DefaultDiskWait
				}
				c.wantHarmless(kind, limit-ms-min(c.upTo(limit), c.upTo(limit/2)), hosts...)
				if kind == blackout || kind == oneWayLoss {
					length := limit + c.upTo(4*time.Second)
					if c.interrupt(kind, length, hosts...); rng.IntN(2) == 0 {
						c.anyHost(nil).crash()
					}
					c.watchClients(length + 3*time.Second)
				}
			})
		})
	}
}

// TestVirtualLosses checks what ends the wait for a member.
func TestVirtualLosses(t *testing.T) {
	run := func(name string, test func(*testing.T, *virtualCluster)) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				in := installation{3, timerKeys(timing.DefaultHeartbeat, timing.DefaultLease), time.Millisecond, false}
				test(t, newVirtualCluster(t, in, rand.New(rand.NewPCG(1, 3))))
			})
		})
	}
	run("a lost host gives up before it is replaced", func(t *testing.T, c *virtualCluster) {
		h, other, began := c.hosts[0], c.hosts[1], time.Now()
		c.interrupt(blackout, time.Minute, h.name)
		moved := func() bool { return other.State().Address(h.address).Holder != h.name }
		c.until("the leader acts", func() bool { return other.State().Operation != nil || moved() })
		if kept, address := h.Kept(virtualPrimary), time.Until(h.AddressesKept()); kept > 0 || address > 0 {
			t.Errorf("h1 keeps its sessions for %v and its address for %v, want neither", kept, address)
		}
		c.until("h1 is replaced", func() bool { return other.State().Operation != nil && moved() })
		if _, elected, _ := c.leader().Leading(); min(time.Since(began), time.Since(elected)) > 5200*time.Millisecond {
			t.Errorf("h1 was replaced after %v, want 5 s and an election", time.Since(began))
		}
	})
	run("elections do not prolong the wait forever", func(t *testing.T, c *virtualCluster) {
		h, other := c.hosts[2], c.hosts[1]
		for range 5 {
			c.hosts[0].cutOff()
			h.cutOff()
			time.Sleep(time.Second / 2)
			c.network.healBetween("h1", "h2")
			time.Sleep(2 * time.Second)
		}
		if other.State().Address(h.address).Holder == h.name {
			t.Errorf("the lost %s still holds its address, want it moved", h.name)
		}
	})
	run("a crash needs no wait", func(t *testing.T, c *virtualCluster) {
		leader := c.leadingHost()
		h, began := c.anyHost(leader), time.Now()
		h.crash()
		c.until("the address has moved", func() bool { return leader.State().Address(h.address).Holder != h.name })
		if took := time.Since(began); took > time.Second {
			t.Errorf("the address has moved after %v, want less than a second", took)
		}
	})
	run("a failover that is given up ends the tenure", func(t *testing.T, c *virtualCluster) {
		leader := c.leadingHost()
		leader.stopParts()
		h := c.anyHost(leader)
		tenure := h.Tenure()
		h.cutOff()
		s := leader.propose(cluster.Command{Kind: cluster.KindBegin, At: time.Now(), Operation: cluster.Failover, Backend: virtualPrimary})
		leader.propose(cluster.Command{Kind: cluster.KindEnd, At: time.Now(), Expect: s.Epoch})
		s = leader.propose(cluster.Command{Kind: cluster.KindAdoptPrimary, At: time.Now(), Backend: virtualPrimary, Timeline: 1, SystemID: virtualSystem})
		c.network.heal()
		c.until("the lease is back", func() bool { return h.State().Epoch >= s.Epoch && h.Left(virtualPrimary) > 0 })
		if h.Tenure() == tenure {
			t.Errorf("the tenure is still %d, want another one", tenure)
		}
	})
	run("a leader's disk holds up no failover", func(t *testing.T, c *virtualCluster) {
		leader := c.leadingHost()
		const stall = timing.DefaultDiskWait - time.Second
		leader.stalled.begin(stall)
		_, _ = leader.ProposeLeading(t.Context(), cluster.Command{Kind: cluster.KindBegin, At: time.Now(), Operation: cluster.Failover, Backend: virtualPrimary})
		if err := leader.ends(); err == nil || !strings.Contains(err.Error(), "within 2s") {
			t.Errorf("the leader has ended with %v, want an error about 2s", err)
		}
		leader.stalled.wait()
	})
	run("frequent silences are a problem", func(t *testing.T, c *virtualCluster) {
		h := c.anyHost(c.leadingHost())
		for range cluster.FrequentSilences {
			c.must(c.problem(t.Context()))
			c.interrupt(blackout, 1200*time.Millisecond, h.name)
			time.Sleep(5 * time.Second)
		}
		if err := c.problem(t.Context()); err == nil || !strings.Contains(err.Error(), "often_silent") {
			t.Errorf("got %v, want the problem often_silent", err)
		}
		if _, frequent := h.State().KeepsFallingSilent(h.name, time.Now().Add(cluster.SilenceWindow)); frequent {
			t.Errorf("the problem remains after %v, want it to end", cluster.SilenceWindow)
		}
	})
}
