package pool

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
)

// TestCallbacksRunAfterUnlock serves several waiters under one lock, twice, so that each is also reused.
func TestCallbacksRunAfterUnlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp := newPipePools(testSettings(transactionPool()), oneBackend(0))
		defer pp.shutdown()
		var called []int
		var waiters []*Waiter
		for i := range 3 {
			waiters = append(waiters, pp.NewWaiter(func() {
				if !pp.Pool.mu.mutex.TryLock() {
					t.Errorf("the callback of waiter %d runs under the pool's lock, want it to run afterward", i)
					return
				}
				pp.Pool.mu.mutex.Unlock()
				<-waiters[i].grant
				called = append(called, i)
			}))
		}
		for _, order := range [][]int{{0, 1, 2}, {2, 0}} {
			called = nil
			pp.locked(func() []*BackendConn {
				for _, i := range order {
					waiters[i].deliver(grant{err: errors.New("served")})
				}
				return nil
			})
			if !slices.Equal(called, order) {
				t.Fatalf("callbacks %v, want %v", called, order)
			}
		}
	})
}
