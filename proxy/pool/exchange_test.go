package pool

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// TestPoolExchangeComesFirst checks that Exchange is served before the requests in the queue.
func TestPoolExchangeComesFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := transactionPool()
		cfg.Size = 1
		pp := newPipePools(testSettings(cfg), oneBackend(0))
		defer pp.shutdown()
		first := pp.wantOn(0, testRequest("u"))
		second := pp.wantOn(0, testRequest("u"))
		again := pp.ask(testRequest("u"), func(ctx context.Context) (*LeasedConn, error) {
			return pp.Exchange(ctx, first.lc, testRequest("u"))
		})
		if !again.done.Load() || again.err != nil || second.done.Load() {
			t.Fatalf("the exchange is done: %v, %v; who waited is served: %v", again.done.Load(), again.err, second.done.Load())
		}
		if !again.lc.Fresh || again.lc.ID == first.lc.ID && pp.mu.logins != 2 {
			t.Error("it is the same connection")
		}
		pp.Release(again.lc, true)
		synctest.Wait()
		if !second.done.Load() {
			t.Fatal("who waited is not served behind it")
		}
		second.lc.Close()
	})
}

// TestPoolExchangeDuringABackoff checks that Exchange waits like any other request while the primary is not
// accepting logins.
func TestPoolExchangeDuringABackoff(t *testing.T) {
	holdTest(t, func(*Config, *HoldConfig) {}, func(pp *pipePools) {
		first := pp.wantPrimary("u")
		pp.set(func() { pp.mu.fail = &pgwire.ServerError{Code: pgerrcode.CannotConnectNow} })
		second := pp.wantPrimary("u")
		again := pp.ask(testRequest("u"), func(ctx context.Context) (*LeasedConn, error) {
			return pp.Exchange(ctx, first.lc, testRequest("u"))
		})
		advance(2 * RetryPrimary)
		if again.done.Load() || pp.AwaitingPrimary() != 2 {
			t.Fatalf("%d wait for a primary, the exchange has ended: %v", pp.AwaitingPrimary(), again.err)
		}
		pp.set(func() { pp.mu.fail = nil })
		advance(2 * RetryPrimary)
		if !again.done.Load() || !second.done.Load() || again.err != nil || second.err != nil {
			t.Fatalf("after the backoff: %v, %v", again.err, second.err)
		}
		again.lc.Close()
		second.lc.Close()
	})
}

// TestPoolStarvesNobody checks that six clients on two connections all make progress, even though none can
// use the state that another has left.
func TestPoolStarvesNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := transactionPool()
		cfg.Wait = time.Hour
		pp := newPipePools(testSettings(cfg), oneBackend(0))
		defer pp.shutdown()
		const clients, rounds = 6, 50
		var mu sync.Mutex
		var done [clients]int
		var all sync.WaitGroup
		for i := range clients {
			all.Go(func() {
				r := testRequest("u")
				for range rounds {
					lc, err := pp.Acquire(t.Context(), pp.backend(0), r)
					if err == nil && !lc.Fresh {
						lc, err = pp.Exchange(t.Context(), lc, r)
					}
					if err != nil {
						t.Error(err)
						return
					}
					time.Sleep(time.Millisecond) // simulates a transaction, on the fake clock
					mu.Lock()
					done[i]++
					least, most := done[0], done[0]
					for _, n := range done {
						least, most = min(least, n), max(most, n)
					}
					if most-least > 2 {
						t.Errorf("transactions %v", done)
					}
					mu.Unlock()
					pp.Release(lc, true)
				}
			})
		}
		all.Wait()
	})
}
