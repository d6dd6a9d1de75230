// Package cpulimit bounds the computation that clients can start in parallel. The Go scheduler has no priorities, so
// a thousand runnable TLS handshakes delay every step of a lease renewal by seconds.
//
// The package starts no goroutines.
package cpulimit

import (
	"container/list"
	"context"
	"runtime"
	"sync"
	"time"
)

// newestFirstTime is how long rule 3 of Limiter applies after a waiting client was found to have left.
const newestFirstTime = 100 * time.Millisecond

// Limiter hands out a fixed number of slots for computation. It is safe for concurrent use.
//
//  1. New work waits in a queue, and only one caller from that queue competes for a slot. Work that has begun
//     therefore finishes promptly, and cannot starve new work either.
//  2. The queue is served in order. A client that has left is skipped; see WithClient.
//  3. While clients give up waiting, the newest is served first. The oldest would leave before its login is complete.
type Limiter struct {
	slots chan struct{}

	mu struct {
		sync.Mutex
		competing bool      // true while new work competes for a slot
		queue     list.List // of *waiter, oldest first; empty unless competing
		lastLeft  time.Time
	}
}

type waiter struct {
	ctx  context.Context
	turn chan error // receives nil or ErrLeft when the waiter is removed from the queue; has capacity 1
}

// New returns a Limiter with the given number of slots, but at least one.
func New(slots int) *Limiter { return &Limiter{slots: make(chan struct{}, max(1, slots))} }

// Backlogged reports whether new work is waiting in the queue.
func (l *Limiter) Backlogged() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.queue.Len() > 0
}

// Acquire waits for a slot for new work. Unless it returns an error, the caller must call Release.
func (l *Limiter) Acquire(ctx context.Context) error {
	l.mu.Lock()
	if !l.mu.competing {
		l.mu.competing = true
		l.mu.Unlock()
	} else {
		w := &waiter{ctx, make(chan error, 1)}
		place := l.mu.queue.PushBack(w)
		l.mu.Unlock()
		if err := l.awaitTurn(w, place); err != nil {
			return err
		}
	}
	defer l.passTurn()
	// Goroutines that wake each other share one time slice, which would keep the event loops waiting for 10 ms.
	runtime.Gosched()
	return Wait(ctx, l.slots)
}

// Release returns a slot.
func (l *Limiter) Release() { <-l.slots }

func (l *Limiter) awaitTurn(w *waiter, place *list.Element) error {
	select {
	case err := <-w.turn:
		return err
	case <-w.ctx.Done():
	}
	l.mu.Lock()
	l.mu.queue.Remove(place)
	l.mu.Unlock()
	if len(w.turn) > 0 && <-w.turn == nil {
		l.passTurn()
	}
	return context.Cause(w.ctx)
}

// passTurn lets the next waiter compete for a slot.
func (l *Limiter) passTurn() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for queue := &l.mu.queue; queue.Len() > 0; {
		next := queue.Front()
		if hasLeft(next.Value.(*waiter).ctx) {
			l.mu.lastLeft = time.Now()
			queue.Remove(next).(*waiter).turn <- ErrLeft
			continue
		}
		if time.Since(l.mu.lastLeft) < newestFirstTime {
			next = queue.Back()
		}
		queue.Remove(next).(*waiter).turn <- nil
		return
	}
	l.mu.competing = false
}
