package watchdog

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestNoLeaseOutlivesASleep checks that a suspend of the machine ends the lease, although the monotonic clock
// did not advance.
func TestNoLeaseOutlivesASleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		var slept atomic.Int64
		h1 := g.members["h1"]
		h1.before = func(w *Watchdog) {
			real := w.suspendClock.totalSuspended
			w.suspendClock = suspendClock{
				wallClockJump:  func(_, _ time.Time) time.Duration { return time.Duration(slept.Load()) },
				totalSuspended: func() time.Duration { return real() + time.Duration(slept.Load()) },
			}
		}
		g.start()
		leader := g.leader()
		leader.propose(configure("a"))
		leader.propose(adopt("a"))
		h1.leases("a")
		h1.cutOff()
		if h1.Left("a") <= 0 || !time.Now().Before(h1.LeaseEnd()) {
			t.Fatal("the lease has ended at once")
		}
		slept.Store(int64(time.Hour))
		if h1.Left("a") > 0 || time.Now().Before(h1.LeaseEnd()) {
			t.Errorf("after an hour it has a lease for %v", h1.Left("a"))
		}
		g.network.heal()
		h1.leases("a")
	})
}

func TestClockOfThisMachineIsAwake(t *testing.T) {
	c := newSuspendClock()
	if before := c.now(); c.suspendedSince(before, time.Now()) || before.totalSuspended < 0 {
		t.Errorf("it has slept since %+v", before)
	}
}

// TestSleepIsSeenWhateverBecomesOfTheTimeOfDay checks that a suspend is detected even if the wall clock is
// corrected when the machine resumes.
func TestSleepIsSeenWhateverBecomesOfTheTimeOfDay(t *testing.T) {
	for _, set := range []time.Duration{-time.Hour, 0, time.Hour} {
		slept := 5 * time.Second
		c := suspendClock{
			wallClockJump:  func(_, _ time.Time) time.Duration { return slept + set },
			totalSuspended: func() time.Duration { return slept },
		}
		if !c.suspendedSince(instant{time.Now(), 0}, time.Now()) {
			t.Errorf("a sleep of %v is not seen when the time of day is set by %v", slept, set)
		}
		if c.suspendedSince(instant{time.Now(), slept}, time.Now()) {
			t.Errorf("a sleep from before counts when the time of day is set by %v", set)
		}
	}
}
