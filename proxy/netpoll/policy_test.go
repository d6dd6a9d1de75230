package netpoll

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"
)

// policyNow returns the scheduling policy of the loop's thread.
func policyNow(t *testing.T, l *Loop) (policy uint32) {
	t.Helper()
	do(l, func(*Loop) {
		attr, err := unix.SchedGetAttr(0, 0)
		if err != nil {
			t.Error(err)
			return
		}
		policy = attr.Policy
	})
	return policy
}

// TestPolicyOfABusyLoop checks that the thread uses SCHED_BATCH only while events are frequent.
func TestPolicyOfABusyLoop(t *testing.T) {
	var clock atomic.Int64
	l, err := New(t, clock.Load)
	must(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- l.Run(ctx) }()
	defer func() {
		cancel()
		must(t, <-ended)
	}()
	seen := make(chan struct{})
	var c *Conn
	c, peer := add(t, l, &handler{readable: func(l *Loop) bool {
		_, _ = c.Read(l.Buffer())
		seen <- struct{}{}
		return false
	}})
	turns(l) // lets the loop handle the initial events of c
	// events causes n events, and advances the clock by after for the last one.
	events := func(n int, after int64) {
		for i := range n {
			if i == n-1 {
				clock.Add(after)
			}
			if _, err := peer.Write([]byte{0}); err != nil {
				t.Fatal(err)
			}
			<-seen
		}
	}

	events(1, policyTime+1)
	if p := policyNow(t, l); p != unix.SCHED_NORMAL {
		t.Errorf("a loop with little to do has policy %d", p)
	}
	events(policyTime/busyGap*2, policyTime+1)
	if p := policyNow(t, l); p != unix.SCHED_BATCH {
		t.Errorf("a loop with much to do has policy %d", p)
	}
	events(1, policyTime+1)
	if p := policyNow(t, l); p != unix.SCHED_NORMAL {
		t.Errorf("a loop with little to do again has policy %d", p)
	}
}

// TestPolicyIsTheLoopsAlone checks that other goroutines get the normal policy when they run on the thread of
// a busy loop.
func TestPolicyIsTheLoopsAlone(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // makes other goroutines run on the loop's thread
	now := func() uint32 {
		attr, err := unix.SchedGetAttr(0, 0)
		if err != nil {
			t.Error(err)
			return 0
		}
		return attr.Policy
	}
	var p policy
	p.takeThread()
	defer p.releaseThread()
	p.set(true)
	var others sync.WaitGroup
	for range 10 {
		others.Go(func() {
			if got := now(); got != unix.SCHED_NORMAL {
				t.Errorf("another goroutine runs with policy %d", got)
			}
		})
		p.yield()
		if got := now(); got != unix.SCHED_BATCH {
			t.Errorf("the loop goes on with policy %d", got)
		}
	}
	others.Wait()
}

// TestYieldWithoutASpareProcessor checks that an unrelated goroutine runs within a few yields, even if loops
// occupy all of GOMAXPROCS.
func TestYieldWithoutASpareProcessor(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	var p policy
	p.takeThread()
	defer p.releaseThread()
	const rounds = 100
	var turns atomic.Int64
	var other sync.WaitGroup
	other.Go(func() {
		for turns.Add(1) < rounds {
			runtime.Gosched() // puts this goroutine on the global run queue
		}
	})
	for range 3 * rounds {
		p.yield()
	}
	if n := turns.Load(); n < rounds {
		t.Errorf("another goroutine had %d turns in %d yields", n, 3*rounds)
	}
	other.Wait()
}
