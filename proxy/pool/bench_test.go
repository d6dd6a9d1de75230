package pool

import (
	"context"
	"fmt"
	"io"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// BenchmarkTryRelease measures the pool's cost per transaction if an idle connection is available. It covers
// a busy pool, and a connection that was idle long enough to need a socket check.
func BenchmarkTryRelease(b *testing.B) {
	server := fake.NewServer(b, func(conn net.Conn) {
		greet(conn)
		_, _ = io.Copy(io.Discard, conn)
	})
	for _, look := range []bool{true, false} {
		name := "busy"
		if look {
			name = "looking"
		}
		b.Run(name, func(b *testing.B) {
			st := newFakeCluster(testState(server.Address))
			cfg := Default()
			cfg.Mode = Transaction
			p := New(testSettings(cfg), testDeps(st, connectTCP))
			defer p.shutdown()
			backend, r := st.State().Backends[0], testRequest("u")
			lc, err := p.Acquire(b.Context(), backend, r)
			if err != nil {
				b.Fatal(err)
			}
			p.Release(lc, true)
			b.ReportAllocs()
			for b.Loop() {
				if look {
					lc.idleSince = time.Time{}
				}
				lc, ok := p.TryAcquire(backend, r)
				if !ok {
					b.Fatal("no idle connection")
				}
				p.Release(lc, true)
			}
		})
	}
}

// BenchmarkQueue measures the pool's cost per transaction when 5,000 clients share 50 connections.
func BenchmarkQueue(b *testing.B) {
	cfg := Default()
	cfg.Mode, cfg.Size, cfg.Wait = Transaction, 50, time.Hour
	pp := newPipePools(testSettings(cfg), testState("h:1"))
	defer pp.shutdown()
	const clients = 5000
	backend := pp.backend(0)
	var left atomic.Int64
	left.Store(int64(b.N))
	var all sync.WaitGroup
	for range clients {
		all.Go(func() {
			r := testRequest("u")
			for left.Add(-1) >= 0 {
				lc := pp.tryAcquire(backend, r)
				if lc == nil {
					var err error
					if lc, err = pp.Acquire(b.Context(), backend, r); err != nil {
						b.Error(err)
						return
					}
				}
				runtime.Gosched() // stands in for a transaction
				pp.Release(lc, true)
			}
		})
	}
	all.Wait()
}

// BenchmarkFailover measures how long the pool takes to handle the loss of the primary and the arrival of a
// new one, while 10,000 sessions of 100 users are waiting.
func BenchmarkFailover(b *testing.B) {
	cfg := Default()
	cfg.Mode, cfg.Size, cfg.Wait = Transaction, 1, time.Hour
	settings := testSettings(cfg)
	settings.Hold.Timeout = time.Hour
	for b.Loop() {
		b.StopTimer()
		pp := newPipePools(settings, testState("h:1", "h:2"))
		pp.set(func() { pp.mu.gate = make(chan struct{}) }) // block all logins
		ctx, stop := context.WithCancel(b.Context())
		var all sync.WaitGroup
		for i := range 10_000 {
			all.Go(func() { _, _ = pp.AcquirePrimary(ctx, testRequest(fmt.Sprint(i%100))) })
		}
		for pp.waiters() < 10_000-cfg.Connects {
			runtime.Gosched()
		}
		b.StartTimer()
		pp.stage.begin(cluster.PhaseBarrier)
		pp.locked(pp.reconcile)
		pp.stage.adopt("h2", 2)
		pp.locked(pp.reconcile)
		b.StopTimer()
		stop()
		all.Wait()
		pp.shutdown()
		b.StartTimer()
	}
}

// waiters returns the total number of waiting requests.
func (pp *pipePools) waiters() int {
	n := pp.AwaitingPrimary()
	for _, g := range pp.Users() {
		n += g.Waiting
	}
	return n
}
