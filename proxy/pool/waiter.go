package pool

import (
	"container/list"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// Waiter is one request that waits: for a primary (await_primary.go), or in the queue of a backend
// (queue.go).
type Waiter struct {
	parent  *Pool
	backend cluster.Backend
	primary bool // instead of backend: whichever is the primary
	request *Request
	grant   chan grant  // of capacity 1
	onGrant func()      // called when there is one; nil: a goroutine waits for it
	timer   *time.Timer // with onGrant: calls endOverdue; of the pool's lock
	seq     uint64      // in order of arrival, kept when it has to wait again; 0: not set yet

	// Guarded by Pool.mu, but for its user once it has been served:
	pool           *backendPool  // awaitsConn, awaitsLogin: whose connection it waits for
	at             *list.Element // of the list that its state names
	state          waiterState
	servedFrom     waiterState // what it was before it was served
	starting       bool        // its client's session has not begun
	again          bool        // it has waited before, since queued: the server has refused a login
	passed         int         // who came later and were served before it
	queued         time.Time   // since when it waits for a connection
	noPrimarySince time.Time   // when it first waited for a primary; zero: it never did
}

// waiterState says what a Waiter waits for, and so in which list it is.
type waiterState uint8

const (
	waiterNew     waiterState = iota // nothing yet
	awaitsPrimary                    // in Pool.awaitingPrimary or Pool.loginsAwaitingPrimary: a primary that may be used
	awaitsConn                       // in userPool.waiting: an idle connection, or a place for a new one
	awaitsLogin                      // in backendPool.logins: its turn to log in, or an idle connection; it has a place
	waiterServed                     // nothing any more: its grant was sent, or it has given up
)

// waits reports that the waiter is in a list.
func (s waiterState) waits() bool {
	switch s {
	case awaitsPrimary, awaitsConn, awaitsLogin:
		return true
	case waiterNew, waiterServed:
	}
	return false
}

// waiterFor makes a waiter for a goroutine.
func (p *Pool) waiterFor(b cluster.Backend, r *Request) *Waiter {
	return &Waiter{parent: p, backend: b, request: r, grant: make(chan grant, 1)}
}

// Wait returns what the waiter waits for, or has been served with. The errors are those of
// Acquire, or of AcquirePrimary.
func (w *Waiter) Wait(ctx context.Context) (*LeasedConn, error) {
	for {
		lc, err := w.parent.waitAndConnect(ctx, w)
		if err == nil || !w.primary || !MayRetry(err) || ctx.Err() != nil {
			return lc, err
		}
		w.parent.deps.Log.Debug("no connection to the primary", "error", err)
		w.noteNoPrimary(time.Now()) // nobody else has it now
	}
}

// awaitGrant waits for an idle connection or the right to open one. What it was granted before
// and cannot use is closed; its place is his who comes first, which may still be this
// one.
func (p *Pool) awaitGrant(ctx context.Context, w *Waiter, useless *BackendConn) grant {
	select {
	case g := <-w.grant: // it was in the queue before this call
		return g
	default:
	}
	var tick time.Duration
	p.locked(func() []*BackendConn {
		out := p.reconcile()
		if useless != nil {
			useless.userPool.pool.suspectIdle(useless)
			useless.userPool.pool.drop(useless)
			out = append(out, useless)
		}
		if !w.state.waits() && len(w.grant) == 0 { // else it was in the queue before this call
			more, err := p.join(w)
			if useless != nil {
				more = append(more, useless.userPool.pool.dispatch()...)
			}
			if err != nil {
				w.deliver(grant{err: err})
			}
			out = append(out, more...)
		}
		if w.state.waits() {
			tick = p.tick(time.Until(p.deadline(w)))
		}
		return out
	})
	select {
	case g := <-w.grant: // most often at once, without a timer
		if g.err == nil {
			p.deps.Waited(0)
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
			w.observe()
			return g
		}
	}
}

// deliver gives a waiter what it has waited for. The pool's lock is held.
func (w *Waiter) deliver(g grant) {
	w.end()
	w.grant <- g
	if w.onGrant != nil {
		if w.timer != nil {
			w.timer.Stop()
		}
		w.onGrant()
	}
}

// end notes that the waiter was taken out of its list and waits no more.
func (w *Waiter) end() { w.servedFrom, w.state, w.at = w.state, waiterServed, nil }

// observe measures how long it took to be served. Who has waited for a primary only does not count.
func (w *Waiter) observe() {
	switch w.servedFrom {
	case awaitsConn, awaitsLogin:
		w.parent.deps.Waited(time.Since(w.queued))
	case waiterNew, awaitsPrimary, waiterServed:
	}
}

// tick is when to check again on a waiter whose time is over after left: what it waits for may
// change before, and with that how long it may wait. The bounds may be 0.
func (p *Pool) tick(left time.Duration) time.Duration {
	return min(left, max(min(p.mu.cfg.Wait, p.mu.cfg.Hold.Timeout), time.Millisecond))
}

// deadline is when somebody who waits has waited for long enough.
func (p *Pool) deadline(w *Waiter) time.Time {
	if w.lacksPrimary() {
		return w.noPrimarySince.Add(p.mu.cfg.Hold.Timeout)
	}
	since := w.queued
	if w.primary && w.pool.backoff.ended.After(since) {
		since = w.pool.backoff.ended
	}
	return since.Add(p.mu.cfg.Wait)
}

// overdue returns what a client is told for whom nothing has come in time. If it returns nil, the client
// may still wait, and is to be checked on again after tick.
func (p *Pool) overdue(w *Waiter, tick *time.Duration) error {
	left := time.Until(p.deadline(w))
	if left > 0 {
		*tick = p.tick(left)
		return nil
	}
	if w.lacksPrimary() {
		return p.Refuse(p.mu.cfg.Hold.Timeout)
	}
	bp := w.pool
	up := bp.userPool(w.request.User)
	b := boundConnects
	if w.state == awaitsConn {
		b = bp.met(up, 1)
	}
	if b == boundServer {
		return up.refusal.err // in the server's own words, which operators know
	}
	return &pgwire.Error{Code: pgerrcode.TooManyConnections, Message: fmt.Sprintf(
		"pgproxy: no server connection to %q for database %q, user %q within %v: %s",
		bp.backend.Name, up.key.Database, up.key.Name, p.mu.cfg.Wait, bp.describe(up, b))}
}

// endWait takes a waiter out of the queue because of an error, if there is one, unless it
// has just been served.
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
		out := p.withdraw(w)
		w.end()
		return out
	})
	return g, left
}

// withdraw takes a waiter out of its list, whose wait then ends.
func (p *Pool) withdraw(w *Waiter) []*BackendConn {
	switch w.state {
	case awaitsPrimary:
		p.awaitingList(w).Remove(w.at)
	case awaitsConn, awaitsLogin:
		w.pool.dequeue(w)
		return w.pool.dispatch() // its place is for somebody else
	case waiterNew, waiterServed: // it is in none
	}
	return nil
}

// Who must not block waits in the queue without a goroutine: its waiter calls a function when it is
// served, and a timer bounds the wait. It takes a connection that is fit for use by itself. All
// else (a login, a check of a server, an error) is for a goroutine, which goes on with the same
// waiter.

// NewWaiter makes a waiter for Enqueue, which can be used again and again. onGrant is called when it
// is served, under the pool's lock.
func (p *Pool) NewWaiter(onGrant func()) *Waiter {
	return &Waiter{parent: p, grant: make(chan grant, 1), onGrant: onGrant}
}

// Enqueue puts the waiter into the queue for a connection to that backend, or to whichever is the
// primary if b is. It returns false if a goroutine has to wait instead. It does not block.
func (w *Waiter) Enqueue(b cluster.Backend, r *Request) bool {
	p := w.parent
	p.mu.Lock()
	bp := p.available(b)
	if bp == nil || bp.backoff.on {
		p.mu.Unlock()
		return false
	}
	p.mu.arrivals++
	w.backend, w.primary, w.request, w.seq, w.noPrimarySince, w.again = b, bp.primary, r, p.mu.arrivals, time.Time{}, false
	bp.enqueue(w)
	out := bp.dispatch()
	if w.state.waits() {
		w.setTimer(p.tick(p.mu.cfg.Wait))
	}
	p.mu.Unlock()
	terminate(out)
	return true
}

// setTimer has endOverdue called after that time. The pool's lock is held.
func (w *Waiter) setTimer(after time.Duration) {
	if w.timer == nil {
		w.timer = time.AfterFunc(after, w.endOverdue)
		return
	}
	w.timer.Reset(after)
}

// endOverdue ends the wait of who has waited for long enough.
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

// GiveUp ends the wait with an error, unless the waiter has just been served.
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

// fail serves a waiter with an error.
func (p *Pool) fail(w *Waiter, why error) []*BackendConn {
	out := p.withdraw(w)
	w.deliver(grant{err: why})
	return out
}

// Take returns the connection with which the waiter was served, if suits says so of what others
// have left in it, and it is fit for use without a check of its server. It does not block. If it
// returns false, Wait is to be called, and the waiter cannot be used again.
func (w *Waiter) Take(suits func(left *session.ConnState) bool) (lc *LeasedConn, ok bool) {
	w.observe()
	g := <-w.grant
	if g.conn != nil && suits(g.conn.State) {
		if lc, ok = w.parent.lendNow(g); ok {
			return lc, true
		}
	}
	w.onGrant = nil
	w.grant <- g
	return nil, false
}

// lendNow lends a connection that was granted, if it is fit for use without a check of its
// server. If it returns false, the grant is still to be used.
func (p *Pool) lendNow(g grant) (lc *LeasedConn, ok bool) {
	c := g.conn
	if g.check != nil || time.Since(c.idleSince) >= trustedFor && !c.quiet() {
		return nil, false
	}
	lc = p.lend(g.pool, c, false)
	return lc, lc != nil
}
