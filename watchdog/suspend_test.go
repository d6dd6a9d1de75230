package watchdog

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/suspend"
)

// TestNoLeaseOutlivesASleep checks that a suspend of the machine ends the lease, although the monotonic clock
// did not advance.
func TestNoLeaseOutlivesASleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		var slept atomic.Int64
		h1 := g.members["h1"]
		h1.before = func(w *Watchdog) {
			real := w.suspendClock.TotalSuspended
			w.suspendClock = suspend.Clock{
				WallClockJump:  func(_, _ time.Time) time.Duration { return time.Duration(slept.Load()) },
				TotalSuspended: func() time.Duration { return real() + time.Duration(slept.Load()) },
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
