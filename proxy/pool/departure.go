package pool

import (
	"context"
	"errors"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
)

// finishReads is the number of reads after which Finish stops waiting for a server that keeps sending. The first may be
// the response with which the statement ends.
const finishReads = 2

// Finish closes the connection of a departed client, and lets the server process all that was sent. It does not block.
// The connection counts against the limits until the server has closed its side, which happens when its process exits.
// A server that keeps sending is cut off instead, because a failed send ends its statement.
//
// If watch is not nil, it runs in the background meanwhile. Its context is canceled when the connection is closed.
func (lc *LeasedConn) Finish(watch func(context.Context)) {
	if half, ok := lc.Conn.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite() // after an error, the read fails too
	}
	p := lc.pool.parent
	p.mu.Lock()
	if p.mu.shutdown {
		p.mu.Unlock()
		lc.CloseFor(LoginLeftover)
		return
	}
	// Start the goroutines while holding the lock, so that shutdown is sure to wait for them.
	ctx, cancel := context.WithCancel(lc.pool.genCtx)
	p.background.Go(func() {
		defer cancel()
		lc.awaitExit(ctx)
	})
	if watch != nil {
		p.background.Go(func() { watch(ctx) })
	}
	p.mu.Unlock()
}

// awaitExit is the blocking part of Finish. It closes the connection early if ctx is canceled.
func (lc *LeasedConn) awaitExit(ctx context.Context) {
	closeSocket := func() {
		if lc.Term != nil && !lc.Term.Valid() {
			_ = Abandon(lc.Raw)
		}
		_ = lc.Raw.Close()
	}
	defer context.AfterFunc(ctx, closeSocket)()
	err := lc.SetDeadline(time.Time{})
	buf := make([]byte, 8<<10) // the size of PostgreSQL's send buffer
	for i := 0; i < finishReads && err == nil; i++ {
		_, err = lc.Read(buf)
	}
	closeSocket()
	lc.CloseFor(LoginLeftover)
}

// orphanLoginTime is how long a login on a server continues after its client has left.
const orphanLoginTime = 5 * time.Second

// outlastClient returns the context for a login on a server. It ends with ctx, but orphanLoginTime later if the client
// has left pgproxy or this server. The first waiter of a long queue is about to do so, and an
// overloaded pool would otherwise abort every login.
func outlastClient(ctx context.Context) (context.Context, context.CancelFunc) {
	left := func() bool { return departure.Canceled(ctx) || errors.Is(context.Cause(ctx), departure.ErrOtherServer) }
	if ctx.Err() != nil && !left() {
		return ctx, func() {}
	}
	login, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		if left() {
			sleep.For(login, orphanLoginTime)
		}
		cancel(context.Cause(ctx))
	})
	return login, func() {
		stop()
		cancel(nil)
	}
}

// congestion detects a queue that moves, but too slowly for its clients. In order of arrival, each client would get its
// connection just before it gives up. All work would be wasted, and the retries would keep the queue long forever. A
// congested queue therefore serves its newest waiter first. Pool.mu guards the fields.
type congestion struct {
	patience time.Duration // longest wait after which a client has left
	until    time.Time     // when the record expires unless another client leaves
	served   bool          // true if a waiter was served after the last departure
	rounds   int           // number of departures that followed the serving of a waiter
}

// congestedRounds is the value of congestion.rounds from which a queue is congested.
const congestedRounds = 3

// noteDeparture records the end of w's wait if the reason why is that its client has left. w must still be queued.
func (w *Waiter) noteDeparture(why error) {
	if w.state != awaitsConn || !errors.Is(why, departure.ErrClientLeft) {
		return
	}
	c, now := &w.pool.userPool(w.request.User).congestion, time.Now()
	if now.After(c.until) {
		*c = congestion{}
	}
	if c.served {
		c.rounds++
	}
	waited := now.Sub(w.queuedAt)
	c.served, c.patience = false, max(c.patience, waited)
	if until := now.Add(waited); until.After(c.until) {
		c.until = until
	}
}

// next returns the waiter to serve next. The queue must not be empty. A waiter that has clearly outlasted the departed
// clients keeps its turn even in a congested queue, so that a patient client does not starve.
func (up *userPool) next() *Waiter {
	first, c := up.waiting.Front().Value.(*Waiter), &up.congestion
	if c.rounds < congestedRounds || first.request.urgent {
		return first
	}
	switch now := time.Now(); {
	case now.After(c.until):
		*c = congestion{}
	case now.Sub(first.queuedAt) <= c.patience+c.patience/4:
		return up.waiting.Back().Value.(*Waiter)
	}
	return first
}
