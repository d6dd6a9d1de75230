package pool

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
)

// slowLoginPool returns a pool of four connections, each of which takes 50 ms to open.
func slowLoginPool() *Pool {
	cfg := Default()
	cfg.Mode, cfg.Size = Transaction, 4
	return New(testSettings(cfg), testDeps(newFakeCluster(testState("h:1")), func(ctx context.Context, b cluster.Backend, _ *PrimaryTerm, r *Request) (*BackendConn, error) {
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		conn, _ := net.Pipe()
		return newTestConn(conn, func() bool { return true }, b, r), nil
	}))
}

// runImpatiently uses a connection for the time work, and reports whether that was over before the client left.
func runImpatiently(p *Pool, patience, work time.Duration) bool {
	ctx, cancel := context.WithTimeoutCause(context.Background(), patience, departure.ErrClientLeft)
	defer cancel()
	lc, err := p.AcquirePrimary(ctx, testRequest("u"))
	if err != nil {
		return false
	}
	<-time.After(work)
	p.Release(lc, true)
	return ctx.Err() == nil
}

func TestLoginOutlastsItsClient(t *testing.T) {
	for _, why := range []error{departure.ErrClientLeft, departure.ErrOtherServer} {
		synctest.Test(t, func(t *testing.T) {
			p := slowLoginPool()
			ctx, cancel := context.WithTimeoutCause(t.Context(), time.Millisecond, why)
			defer cancel()
			if lc, err := p.AcquirePrimary(ctx, testRequest("u")); err == nil {
				p.Release(lc, true)
			}
			if got := p.Open(); got != 1 {
				t.Errorf("after %q, the pool has %d connections, want 1", why, got)
			}
		})
	}
}

// TestCongestedQueueRecovers blocks a pool at half load for 5 s. Each client tries three times for a second.
func TestCongestedQueueRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := slowLoginPool()
		var clients sync.WaitGroup
		for range 4 {
			clients.Go(func() { runImpatiently(p, time.Hour, 5*time.Second) })
		}
		var served atomic.Int32
		for i := range 300 {
			advance(51 * time.Millisecond)
			clients.Go(func() {
				for range 3 {
					attempt := make(chan bool, 1)
					clients.Go(func() { attempt <- runImpatiently(p, time.Second, 100*time.Millisecond) })
					select {
					case ok := <-attempt:
						if ok && i >= 200 {
							served.Add(1)
						}
						if ok {
							return
						}
					case <-time.After(time.Second):
					}
				}
			})
		}
		clients.Wait()
		if got := served.Load(); got != 100 {
			t.Errorf("%d of the last 100 requests were served, want all", got)
		}
	})
}

func TestCongestedQueueServesPatientClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := slowLoginPool()
		var clients sync.WaitGroup
		for i := range 1000 {
			advance(11 * time.Millisecond)
			clients.Go(func() {
				if i != 400 {
					runImpatiently(p, time.Second, 100*time.Millisecond)
				} else if !runImpatiently(p, 2*time.Second, 0) {
					t.Error("the client with twice the patience gave up, want it served")
				}
			})
		}
		clients.Wait()
	})
}
