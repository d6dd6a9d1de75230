package health

import (
	"sync/atomic"
	"testing"
	"time"
)

func TestLargeExchange(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var f fakeServer
		var suspected atomic.Bool
		f.be(answer(primaryRows()...))
		m := watch(t, Default(), f.config, func(m *Monitor) {
			m.WatchPackets(func() []string {
				if suspected.Load() {
					return []string{"removed", "h1"}
				}
				return nil
			})
		})
		after := func(d time.Duration) time.Duration {
			pass(d)
			return m.ProbeResults()[0].Evidence.ExchangedLarge
		}
		if age := after(9 * time.Second); age != 0 || f.logins.Load() != 1 {
			t.Errorf("without a suspicion, the age is %v after %d logins, want no exchange", age, f.logins.Load())
		}
		suspected.Store(true)
		if age := after(10 * time.Second); age != time.Second {
			t.Errorf("the last exchange is %v old, want 1s", age)
		}
		f.deaf.Store(true)
		defer f.wake()
		defer f.deaf.Store(false)
		if age := after(10 * time.Second); age != 11*time.Second {
			t.Errorf("after the queries have stalled for 10 s, the last exchange is %v old, want 11s", age)
		}
	})
}
