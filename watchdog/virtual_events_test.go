package watchdog

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

var (
	draws     = flag.Uint64("draws", 0, "number of installations that TestVirtualCluster and TestVirtualSilences draw; the default is 42, or 3 with -short")
	firstDraw = flag.Uint64("first", 1, "seed of the first drawn installation")
)

// A virtualEvent is something that must not harm the hosts that it does not concern.
type virtualEvent struct {
	name string
	// run returns the host that the event concerns, or nil. All hosts are running again when it returns.
	run func(*virtualCluster) *virtualHost
	// abrupt is true if that host's clients may see an outage. Its return may also move the leadership, because its
	// complaint that it cannot reach the leader can arrive before its next lease request.
	abrupt bool
}

var (
	idle           = virtualEvent{"idle", (*virtualCluster).idle, false}
	leaderRestarts = virtualEvent{"leader-restarts", func(c *virtualCluster) *virtualHost { return c.restart(c.leadingHost()) }, false}
	leaderCrashes  = virtualEvent{"leader-crashes", (*virtualCluster).crashLeaderAndCommand, true}

	virtualEvents = []virtualEvent{
		idle,
		{"follower-restarts", func(c *virtualCluster) *virtualHost { return c.restart(c.anyHost(c.leadingHost())) }, false},
		{"follower-pauses", func(c *virtualCluster) *virtualHost { return c.holdFollower((*virtualHost).pause) }, true},
		{"follower-stalls", func(c *virtualCluster) *virtualHost { return c.holdFollower((*virtualHost).stall) }, true},
		leaderRestarts,
		leaderCrashes,
	}
)

// TestVirtualCluster checks that an event ends no other member, moves no other member's virtual IP, and leaves no
// problem. A seed determines the installation and the event, but not Raft's timeouts or the order of goroutines, so
// repeat a failed run with -count.
func TestVirtualCluster(t *testing.T) {
	const ms = time.Millisecond
	run := func(name string, in installation, event virtualEvent, rng *rand.Rand) {
		t.Run(name+"/"+event.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { newVirtualCluster(t, in, rng).endure(event) })
		})
	}
	seeded := func(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 1)) }
	// A few draws would miss these ends of the ranges.
	run("long-lease", installation{3, timerKeys(8*time.Second, 40*time.Second), ms, false}, idle, seeded(0))
	run("distant-sites", installation{5, timerKeys(800*ms, 4*time.Second), 200 * ms, true}, leaderRestarts, seeded(0))
	run("defaults", installation{3, timerKeys(timing.DefaultHeartbeat, timing.DefaultLease), ms, false}, leaderCrashes, seeded(0))

	count := cmp.Or(*draws, 42)
	if testing.Short() {
		count = cmp.Or(*draws, 3)
	}
	for seed := *firstDraw; seed < *firstDraw+count; seed++ {
		rng := seeded(seed)
		run(fmt.Sprint("seed-", seed), drawInstallation(rng), virtualEvents[seed%uint64(len(virtualEvents))], rng)
	}
}

// endure runs an event and checks the property of TestVirtualCluster.
func (c *virtualCluster) endure(event virtualEvent) {
	leader := c.leadingHost()
	before := leader.State()
	term, _, _ := leader.Leading()
	c.hiccup()
	concerned := event.run(c)
	c.awaitHealth()
	c.hiccup()

	if now, _, _ := leader.Leading(); now != term && leader != concerned && !event.abrupt {
		c.t.Errorf("%s leads the term %d (0 for none), want it to keep the term %d", leader.name, now, term)
	}
	after := c.leadingHost().State()
	for _, h := range c.hosts {
		if was, is := before.Address(h.address), after.Address(h.address); h != concerned && (is.Holder != h.name || !is.Since.Equal(was.Since)) {
			c.t.Errorf("the virtual IP of %s has moved to %s, want it to stay", h.name, is.Holder)
		}
	}
	for _, e := range after.Events {
		if e.Epoch <= before.Epoch {
			continue
		}
		c.t.Logf("%s %v %v %s %s %s", e.At.Format(time.StampMilli), e.Kind, e.Problem, e.Backend, e.Detail, e.Reason)
		problem := e.Kind == cluster.EventTrouble || e.Kind == cluster.EventTroubleOver
		switch {
		case e.Kind == cluster.EventAddressHeld, e.Kind == cluster.EventFailoverOff, e.Kind == cluster.EventFailoverOn, e.Kind == cluster.EventTolerated:
		case problem && concerned != nil && (e.Backend == concerned.name || event.abrupt && e.Problem == cluster.ProblemWritesFail):
		default:
			c.t.Errorf("got the event %v %v about %q, want none", e.Kind, e.Problem, e.Backend)
		}
	}
}

// hiccup pauses any host or stalls its disk, for a time that the timers must tolerate.
func (c *virtualCluster) hiccup() {
	if h := c.anyHost(nil); c.rng.IntN(2) == 0 {
		h.pause(c.upTo(min(c.keys.Heartbeat/2, 800*time.Millisecond)))
	} else {
		h.stall(c.upTo(time.Second))
	}
	time.Sleep(time.Second / 2)
	if err := c.problem(c.t.Context()); err != nil {
		c.t.Errorf("after a brief pause or stall: %v, want no problem", err)
	}
}

// idle lets enough time pass for every report to become outdated unless it is renewed.
func (c *virtualCluster) idle() *virtualHost {
	for began := time.Now(); time.Since(began) < 2*timing.IgnoredReport; {
		c.hiccup()
	}
	return nil
}

func (c *virtualCluster) restart(h *virtualHost) *virtualHost {
	c.closeIdleConnections()
	h.shutDown()
	time.Sleep(c.upTo(8 * time.Second))
	h.boot()
	return h
}

// holdFollower pauses a follower or stalls its disk for several seconds.
func (c *virtualCluster) holdFollower(hold func(*virtualHost, time.Duration)) *virtualHost {
	h := c.anyHost(c.leadingHost())
	hold(h, c.upTo(8*time.Second))
	return h
}

// crashLeaderAndCommand sends a command before the other members have noticed the crash of the leader. The command
// may be refused only if the election outlasts its wait.
func (c *virtualCluster) crashLeaderAndCommand() *virtualHost {
	old := c.leadingHost()
	h := c.anyHost(old)
	c.closeIdleConnections()
	old.crash()
	time.Sleep(c.upTo(c.keys.Heartbeat / 2))
	sent := time.Now()
	_, err := h.operator.SetFailover(c.t.Context(), false)
	leader := c.leadingHost()
	if _, elected, _ := leader.Leading(); err != nil && elected.Sub(sent) < c.timers.ElectionWait() {
		c.t.Errorf("a command after the leader's crash: got %v, want no error", err)
	}
	if applied := leader.State().FailoverOff; applied != (err == nil) {
		c.t.Errorf("the command has returned %v, but applied = %v, want %v", err, applied, !applied)
	}
	old.boot()
	c.until(h.name+" has a lease", func() bool { return h.Left(virtualPrimary) > 0 })
	_, err = h.operator.SetFailover(c.t.Context(), true)
	c.must(err)
	return old
}
