package pool

import (
	"cmp"
	"container/list"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// AcquirePrimary is Acquire on whichever server is the primary. All who wait for one wait in
// one queue, which outlives each primary: they are served in the order in which they began to
// wait. An error is a *pgwire.Error, a *pgwire.ServerError to be forwarded, or ctx's;
// one for which waiting may help is not returned within hold.timeout.
func (p *Pool) AcquirePrimary(ctx context.Context, r *Request) (*LeasedConn, error) {
	w := p.waiterFor(cluster.Backend{}, r)
	w.primary = true
	return w.Wait(ctx)
}

// AcquirePrimaryFirst is AcquirePrimary for a client whose session has not begun: a pause by an operator
// does not make it wait.
func (p *Pool) AcquirePrimaryFirst(ctx context.Context, r *Request) (*LeasedConn, error) {
	w := p.waiterFor(cluster.Backend{}, r)
	w.primary, w.starting = true, true
	return w.Wait(ctx)
}

// blockedBy reports that a waiter may get no connection to the primary while that much is kept from it. A
// login only finds out who somebody is.
func (w *Waiter) blockedBy(h cluster.PrimaryBlock) bool {
	switch h {
	case cluster.BlockNothing:
		return false
	case cluster.BlockStatements:
		return !w.starting
	case cluster.BlockAll:
	}
	return true
}

// lacksPrimary reports that a waiter waits for a primary, not for a connection: there is none, or none that can be
// reached.
func (w *Waiter) lacksPrimary() bool {
	switch w.state {
	case awaitsPrimary:
		return true
	case awaitsConn, awaitsLogin:
		return w.primary && w.pool.backoff.on
	case waiterNew, waiterServed:
	}
	return false
}

// noteNoPrimary notes that there was no primary for a waiter, or none that could be reached.
func (w *Waiter) noteNoPrimary(now time.Time) {
	if w.noPrimarySince.IsZero() {
		w.noPrimarySince = now
	}
}

// boundLogin bounds the login of one who waits for a primary.
func (p *Pool) boundLogin(ctx context.Context, w *Waiter) (context.Context, context.CancelFunc) {
	if !w.primary {
		return ctx, func() {}
	}
	p.mu.Lock()
	limit := p.mu.cfg.Hold.Timeout
	p.mu.Unlock()
	if !w.noPrimarySince.IsZero() {
		limit -= time.Since(w.noPrimarySince)
	}
	return context.WithTimeout(ctx, limit)
}

// primary returns the pool of the primary if that may be used, by those whom the state does not block.
// reconcile has just been called.
func (p *Pool) primary() (*backendPool, error) {
	state := p.mu.state
	if state == nil {
		return nil, errNoPrimary // shut down before the first use
	}
	b := state.Backend(state.Primary)
	if b == nil {
		return nil, errNoPrimary
	}
	return p.enter(*b)
}

// joinPrimary puts a waiter into the queue of the primary's pool, or has it wait until there is a primary.
func (p *Pool) joinPrimary(w *Waiter) ([]*BackendConn, error) {
	bp, err := p.primary()
	if err == nil && w.blockedBy(p.mu.state.PrimaryBlock()) {
		err = errDraining
	}
	if (err != nil || bp.backoff.on) && w.noPrimarySince.IsZero() && p.countAwaitingPrimary() >= p.mu.cfg.Hold.MaxClients {
		p.refused.Add(1)
		return nil, &pgwire.Error{Code: pgerrcode.CannotConnectNow, Message: fmt.Sprintf(
			"pgproxy: no primary, and hold.max_clients %d wait for one", p.mu.cfg.Hold.MaxClients)}
	}
	if err != nil {
		p.awaitPrimary(w)
		return nil, nil
	}
	bp.enqueue(w)
	return bp.dispatch(), nil
}

// awaitPrimary has a waiter wait until there is a primary.
func (p *Pool) awaitPrimary(w *Waiter) {
	w.noteNoPrimary(time.Now())
	w.state, w.pool, w.at = awaitsPrimary, nil, insert(p.awaitingList(w), w)
}

// awaitingList returns the list in which a waiter waits for a primary.
func (p *Pool) awaitingList(w *Waiter) *list.List {
	if w.starting {
		return &p.mu.loginsAwaitingPrimary
	}
	return &p.mu.awaitingPrimary
}

// firstUnblocked returns who came first of those who wait for a primary and whom the state does not block, or nil.
func (p *Pool) firstUnblocked() (first *Waiter) {
	for _, waiters := range []*list.List{&p.mu.awaitingPrimary, &p.mu.loginsAwaitingPrimary} {
		at := waiters.Front()
		if at == nil {
			continue
		}
		if w := at.Value.(*Waiter); !w.blockedBy(p.mu.state.PrimaryBlock()) && (first == nil || w.seq < first.seq) {
			first = w
		}
	}
	return first
}

// resume moves those who wait for a primary to the queue of its pool, which wakes nobody before
// his turn.
func (p *Pool) resume() []*BackendConn {
	w := p.firstUnblocked()
	if w == nil {
		return nil
	}
	bp, err := p.primary()
	if err != nil {
		return nil
	}
	for ; w != nil; w = p.firstUnblocked() {
		p.awaitingList(w).Remove(w.at)
		bp.enqueue(w)
	}
	return bp.dispatch()
}

// suspend has those in the queue of the primary's pool wait until the state blocks it no more.
func (bp *backendPool) suspend() { bp.clearQueues(nil) }

// clearQueues ends all waiting on a backend with an error; who waits for
// whichever is the primary waits for the next one. With nil the others stay.
func (bp *backendPool) clearQueues(err error) {
	var again []*Waiter
	bp.eachWaiter(func(w *Waiter) {
		switch {
		case w.primary:
			bp.dequeue(w)
			again = append(again, w)
		case err != nil:
			bp.dequeue(w)
			w.deliver(grant{err: err})
		}
	})
	// Sorted, each finds its place at the end: there may be thousands.
	slices.SortFunc(again, func(a, b *Waiter) int { return cmp.Compare(a.seq, b.seq) })
	for _, w := range again {
		bp.parent.awaitPrimary(w)
	}
}

// AwaitingPrimary counts those who wait for a primary, because there is none or none that takes logins.
func (p *Pool) AwaitingPrimary() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.countAwaitingPrimary()
}

// countAwaitingPrimary is AwaitingPrimary. The pool's lock is held.
func (p *Pool) countAwaitingPrimary() int {
	n := p.mu.awaitingPrimary.Len() + p.mu.loginsAwaitingPrimary.Len()
	for _, bp := range p.mu.byName {
		if bp.backoff.on {
			n += bp.primaryWaiters
		}
	}
	return n
}

// Refuse counts a statement that has waited for a primary for timeout, and returns the error for its client.
func (p *Pool) Refuse(timeout time.Duration) *pgwire.Error {
	p.refused.Add(1)
	return NoPrimary(p.deps.Cluster.State(), timeout)
}

// Refused counts the logins and statements that have failed for want of a primary.
func (p *Pool) Refused() uint64 { return p.refused.Load() }
