package halfopen

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

func TestNoEvictionDuringBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, evicted := New(Limits{Max: 1}), false
		l.Try(l.NewSlot(netip.Addr{}, func(error) { evicted = true }))
		<-time.After(2 * evictAfter)
		for _, backlogged := range []bool{true, false} {
			l.Backlogged = func() bool { return backlogged }
			if wait := l.Try(l.NewSlot(netip.Addr{}, nil)); evicted == backlogged || wait > 0 != backlogged {
				t.Errorf("backlog %v: evicted = %v and Try() = %v, want an eviction without a backlog and a wait with one", backlogged, evicted, wait)
			}
		}
	})
}
