package pool

import (
	"container/list"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
)

// Waiter is a request that is waiting for a primary (await_primary.go) or for a connection to a backend
// (queue.go).
type Waiter struct {
	parent  *Pool
	backend cluster.Backend
	// primary is true if the request is for whichever server is the primary. The backend field is then
	// ignored.
	primary    bool
	request    *Request
	grant      chan grant // receives the result of the wait; has capacity 1
	onGrant    func()     // called when a grant is delivered; nil if a goroutine blocks on the channel instead
	nextServed *Waiter    // see poolLock
	// timer enforces the deadline if no goroutine is blocked on the waiter. It is guarded by Pool.mu.
	timer *time.Timer
	seq   uint64 // position in the order of arrival, or 0 if unassigned; kept when the request waits again
	// unlessFull is true if the request fails instead of entering the state awaitsConn.
	unlessFull bool

	// The following fields are guarded by Pool.mu while the request is waiting. After it has been served,
	// they belong to the caller.
	pool *backendPool // backend pool in which the request waits, in the states awaitsConn and awaitsLogin
	// at is the waiter's element in the list in which it currently waits. state tells which list that is.
	at             *list.Element
	state          waiterState
	servedFrom     waiterState // state before the waiter was served
	starting       bool        // true if the client is still logging in
	requeued       bool        // true if the request is waiting again after a refused login; queuedAt is then not reset
	overtaken      int         // number of later waiters that were served first
	queuedAt       time.Time   // when the request started waiting for a connection
	noPrimarySince time.Time   // when the request first had to wait for a primary; zero if it never has
}

// waiterState identifies what a Waiter is waiting for, and therefore which list it is in.
type waiterState uint8

const (
	// waiterNew is the state of a request that has not been queued yet.
	waiterNew waiterState = iota
	// awaitsPrimary means that the request is waiting for a usable primary, in Pool.awaitingPrimary or
	// Pool.loginsAwaitingPrimary.
	awaitsPrimary
	// awaitsConn means that the request is waiting in userPool.waiting, either for an idle connection or
	// until the limits allow a new one.
	awaitsConn
	// awaitsLogin means that the limits allow the request a new connection, and it is waiting in
	// backendPool.logins for its turn to log in. It still accepts an idle connection.
	awaitsLogin
	// waiterServed means that the wait is over: the request has received its result or has given up.
	waiterServed
)

// waits reports whether a request in state s is still queued.
func (s waiterState) waits() bool {
	switch s {
	case awaitsPrimary, awaitsConn, awaitsLogin:
		return true
	case waiterNew, waiterServed:
	}
	return false
}

// waiterFor returns a Waiter for a goroutine that blocks in Wait.
func (p *Pool) waiterFor(b cluster.Backend, r *Request) *Waiter {
	return &Waiter{parent: p, backend: b, request: r, grant: make(chan grant, 1)}
}

// Wait blocks until the request is served, unless it already has been, and returns the connection. The errors
// are the same as for Acquire or AcquirePrimary.
func (w *Waiter) Wait(ctx context.Context) (*LeasedConn, error) {
	for {
		lc, err := w.parent.waitAndConnect(ctx, w)
		if err == nil || !w.primary || !MayRetry(err) || ctx.Err() != nil {
			return lc, err
		}
		w.parent.deps.Log.Debug("no connection to the primary", "error", err)
		// No lock is needed here, because w is not queued and so belongs to this goroutine.
		w.noteNoPrimary(time.Now())
	}
}

// awaitGrant waits for an idle connection or for permission to open one. If unusable is not nil, it is a
// connection that w was given earlier but could not use, and awaitGrant closes it first. The freed capacity
// goes to the earliest waiter, which may be w.
func (p *Pool) awaitGrant(ctx context.Context, w *Waiter, unusable *BackendConn) grant {
	select {
	case g := <-w.grant: // w was queued and served before this call
		return g
	default:
	}
	var tick time.Duration
	var queued bool
	p.locked(func() []*BackendConn {
		out := p.reconcile()
		if unusable != nil {
			unusable.userPool.pool.suspectIdle(unusable, 0)
			unusable.userPool.pool.forget(unusable)
			out = append(out, unusable)
		}
		// Queue w, unless it is already waiting or has just been served.
		if !w.state.waits() && len(w.grant) == 0 {
			more, err := p.join(w)
			if unusable != nil {
				more = append(more, unusable.userPool.pool.dispatch()...)
			}
			if err != nil {
				w.deliver(grant{err: err})
			}
			out = append(out, more...)
		}
		if queued = w.state.waits(); queued {
			tick = p.recheckDelay(time.Until(p.deadline(w)))
		}
		return out
	})
	if queued {
		departure.NoteQueued(ctx)
	}
	select {
	case g := <-w.grant: // usually the grant is immediate and no timer is needed
		if g.err == nil {
			p.deps.WaitedIn(w.request.Shard, 0)
		}
		return g
	default:
	}
	timer := time.NewTimer(tick)
	defer timer.Stop()
	for {
		var g grant
		var over bool
		select {
		case g = <-w.grant:
			over = true
		case <-timer.C:
			g, over = p.endWait(w, func() error { return p.overdue(w, &tick) })
			timer.Reset(tick)
		case <-ctx.Done():
			g, over = p.endWait(w, func() error { return context.Cause(ctx) })
		}
		if over {
			w.recordWaitTime()
			return g
		}
	}
}

// deliver sends g to the waiter and ends its wait. The caller must hold Pool.mu.
func (w *Waiter) deliver(g grant) {
	w.end()
	w.grant <- g
	if w.onGrant != nil {
		if w.timer != nil {
			w.timer.Stop()
		}
		w.parent.mu.callAfterUnlock(w)
	}
}

// end marks w as served. The caller must already have removed it from its list.
func (w *Waiter) end() { w.servedFrom, w.state, w.at = w.state, waiterServed, nil }

// recordWaitTime reports the time that w waited for a connection to Deps.Waited. It reports nothing if w was
// waiting for a primary when its wait ended.
func (w *Waiter) recordWaitTime() {
	switch w.servedFrom {
	case awaitsConn, awaitsLogin:
		w.parent.deps.WaitedIn(w.request.Shard, time.Since(w.queuedAt))
	case waiterNew, awaitsPrimary, waiterServed:
	}
}

// recheckDelay returns how long to sleep before checking again whether a waiter has timed out. left is the
// time until its current deadline. The delay may be shorter than left, because the timeout that applies can
// change in the meantime, from pool.wait to hold.timeout or back. Either timeout may be 0.
func (p *Pool) recheckDelay(left time.Duration) time.Duration {
	return min(left, max(min(p.mu.cfg.Wait, p.mu.cfg.Hold.Timeout), time.Millisecond))
}

// deadline returns the time at which w times out. hold.timeout applies while w waits for a primary, and
// pool.wait otherwise.
func (p *Pool) deadline(w *Waiter) time.Time {
	if w.waitsForPrimary() {
		return w.noPrimarySince.Add(p.holdTimeout(w))
	}
	since, wait := p.allowedWait(w)
	return since.Add(wait)
}

// allowedWait returns from when and for how long w may wait for a connection.
func (p *Pool) allowedWait(w *Waiter) (since time.Time, wait time.Duration) {
	since = w.queuedAt
	if w.primary && w.pool.backoff.ended.After(since) {
		since = w.pool.backoff.ended
	}
	wait = p.mu.cfg.Wait
	// All sessions log in to a new primary at once. Their queue may take up to hold.timeout, as long as it advances.
	if w.state == awaitsLogin && w.pool.primary && w.pool.lastLogin.After(since) {
		wait = max(wait, min(w.pool.lastLogin.Sub(since).Round(time.Millisecond)+wait, p.mu.cfg.Hold.Timeout))
	}
	return since, wait
}

// overdue returns the error for the client if w has timed out. Otherwise it returns nil and sets *tick to the
// delay before the next check.
func (p *Pool) overdue(w *Waiter, tick *time.Duration) error {
	left := time.Until(p.deadline(w))
	if left > 0 {
		*tick = p.recheckDelay(left)
		return nil
	}
	if w.waitsForPrimary() {
		return p.Refuse(p.holdTimeout(w))
	}
	bp := w.pool
	up := bp.userPool(w.request.User)
	b := boundConnects
	if w.state == awaitsConn {
		b = bp.exceededBound(up, 1)
	}
	if b == boundServer {
		return up.refusal.err // pass on the server's own error, which operators recognize
	}
	_, wait := p.allowedWait(w)
	return &pgwire.Error{Code: pgerrcode.TooManyConnections, Message: fmt.Sprintf(
		"pgproxy: no server connection to %q for database %q, user %q within %v: %s",
		bp.backend.Name, up.key.Database, up.key.Name, wait, bp.describeBound(up, b))}
}

// endWait calls why and, if that returns an error, removes w from its queue and returns the error in g. If w
// has just been served, it returns that result instead. left is true if the wait is over.
func (p *Pool) endWait(w *Waiter, why func() error) (g grant, left bool) {
	p.locked(func() []*BackendConn {
		select {
		case g = <-w.grant:
			left = true
			return nil
		default:
		}
		err := why()
		if err == nil {
			return nil
		}
		g, left = grant{err: err}, true
		out := p.withdraw(w, err)
		w.end()
		return out
	})
	return g, left
}

// withdraw removes w from its list without serving it, for the reason why.
func (p *Pool) withdraw(w *Waiter, why error) []*BackendConn {
	w.noteDeparture(why)
	if bp := w.pool; w.state == awaitsConn && bp.primary && !w.unlessFull && bp.lacksSlot(bp.userPool(w.request.User)) {
		p.turnedAway.Add(1)
	}
	switch w.state {
	case awaitsPrimary:
		p.awaitingList(w).Remove(w.at)
	case awaitsConn, awaitsLogin:
		w.pool.dequeue(w)
		// Capacity that was reserved for w is free again, so another waiter may be served.
		return w.pool.dispatch()
	case waiterNew, waiterServed: // w is in no list
	}
	return nil
}

// A caller that must not block can wait in the queue without a goroutine. Its Waiter calls a function when it
// is served, and a timer enforces the deadline. Take then returns the connection if it is ready for use. If a
// login or a liveness check is needed first, or the wait ended in an error, a goroutine must call Wait on the
// same Waiter.

// NewWaiter returns a reusable Waiter for Enqueue. onGrant is called each time the Waiter is served, after the pool's
// lock has been released. It must not block. Until that call, only GiveUp and Waiting may be used.
func (p *Pool) NewWaiter(onGrant func()) *Waiter {
	return &Waiter{parent: p, grant: make(chan grant, 1), onGrant: onGrant}
}

// Enqueue queues w for a connection to b. If b is the primary, the request follows the primary across a
// failover. Enqueue does not block. It returns false if the caller must use a blocking method instead.
func (w *Waiter) Enqueue(b cluster.Backend, r *Request) bool {
	p := w.parent
	p.mu.Lock()
	bp := p.available(&b)
	if bp == nil || bp.backoff.active {
		p.mu.Unlock()
		return false
	}
	p.mu.arrivals++
	w.backend, w.primary, w.request, w.seq, w.noPrimarySince, w.requeued = b, bp.primary, r, p.mu.arrivals, time.Time{}, false
	bp.enqueue(w)
	out := bp.dispatch()
	if w.state.waits() {
		w.setTimer(p.recheckDelay(p.mu.cfg.Wait))
	}
	p.mu.Unlock()
	terminate(out)
	return true
}

// Waiting reports whether w has yet to be served after Enqueue.
func (w *Waiter) Waiting() bool { return len(w.grant) == 0 }

// setTimer schedules a call of endOverdue after the given duration. The caller must hold Pool.mu.
func (w *Waiter) setTimer(after time.Duration) {
	if w.timer == nil {
		w.timer = time.AfterFunc(after, w.endOverdue)
		return
	}
	w.timer.Reset(after)
}

// endOverdue fails w if it has timed out, and otherwise restarts its timer.
func (w *Waiter) endOverdue() {
	p := w.parent
	p.locked(func() []*BackendConn {
		if !w.state.waits() {
			return nil
		}
		var tick time.Duration
		if err := p.overdue(w, &tick); err != nil {
			return p.fail(w, err)
		}
		w.setTimer(tick)
		return nil
	})
}

// GiveUp ends the wait with the error why, unless w has already been served.
func (w *Waiter) GiveUp(why error) {
	p := w.parent
	p.mu.Lock()
	var out []*BackendConn
	if w.state.waits() {
		out = p.fail(w, why)
	}
	p.mu.Unlock()
	terminate(out)
}

// fail removes w from its list and delivers the error why to it.
func (p *Pool) fail(w *Waiter, why error) []*BackendConn {
	out := p.withdraw(w, why)
	w.deliver(grant{err: why})
	return out
}

// Take returns the idle connection that w was given, if it can be used at once and the function suits accepts
// the session state left in it. Take does not block if it is called after the onGrant callback. If it returns
// false, the caller must call Wait and cannot reuse w afterwards.
func (w *Waiter) Take(suits func(left *core.ConnState) bool) (lc *LeasedConn, ok bool) {
	w.recordWaitTime()
	g := <-w.grant
	if g.conn != nil && suits(g.conn.State) {
		if lc, ok = w.parent.tryCheckOut(g); ok {
			return lc, true
		}
	}
	w.onGrant = nil
	w.grant <- g
	return nil, false
}

// tryCheckOut checks out the connection in g if it can be used at once, without waiting for a check that the
// server is alive. If it returns false, the connection is still assigned to the caller, which must use or
// discard it.
func (p *Pool) tryCheckOut(g grant) (lc *LeasedConn, ok bool) {
	c := g.conn
	if g.check != nil || time.Since(c.idleSince) >= socketCheckAfter && !c.quiet() {
		return nil, false
	}
	lc = p.checkOutIfCurrent(g.pool, c, false)
	return lc, lc != nil
}
