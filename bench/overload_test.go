package main

import (
	"context"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestStormCountsEachServedClientOnce(t *testing.T) {
	for _, c := range []struct {
		first, last int64 // numbers of the attempts that succeed
		want        float64
	}{{1, 1000, 10}, {25, 1000, 10}, {25, 27, 3}} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			var attempts atomic.Int64
			got := serveAll(ctx, 10, func(context.Context) error {
				if n := attempts.Add(1); n < c.first || n > c.last {
					return os.ErrDeadlineExceeded
				}
				return nil
			})
			if got != c.want {
				t.Errorf("attempts %d to %d succeed: %v clients served, want %v", c.first, c.last, got, c.want)
			}
		})
	}
}

// TestSteadyLoadShowsLastingOutage runs the load of afterLock against a model of a pool. A pool that serves
// its queue in order carries that load, but does not recover from the lock: it starts each request just before the timeout.
func TestSteadyLoadShowsLastingOutage(t *testing.T) {
	for lock, want := range map[time.Duration]float64{0: 20, 5 * time.Second: 0} {
		synctest.Test(t, func(t *testing.T) {
			type queued struct {
				client context.Context
				done   chan struct{}
			}
			queue := make(chan queued, 10000)
			var pool sync.WaitGroup
			for range lockPoolSize {
				pool.Go(func() {
					time.Sleep(lock)
					for q := range queue {
						if q.client.Err() == nil {
							time.Sleep(101 * time.Millisecond) // With 100, a response and its timeout could coincide.
							close(q.done)
						}
					}
				})
			}
			got := serveSteadily(t.Context(), 30*time.Second, 2*time.Second, func(ctx context.Context) error {
				ctx, leave := context.WithTimeout(ctx, requestTimeout)
				defer leave()
				q := queued{ctx, make(chan struct{})}
				queue <- q
				select {
				case <-q.done:
					return nil
				case <-ctx.Done():
					return ctx.Err()
				}
			})
			close(queue)
			pool.Wait()
			if got != want {
				t.Errorf("lock of %v: %v requests served per second, want %v", lock, got, want)
			}
		})
	}
}
