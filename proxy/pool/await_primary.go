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
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// AcquirePrimary is like Acquire, but connects to the current primary and waits for one if there is none.
// Callers are served in order of arrival, even across a failover. The error is a *pgwire.Error, a
// *pgwire.ServerError to forward to the client, or the error of ctx. Temporary errors are retried until
// hold.timeout expires.
func (p *Pool) AcquirePrimary(ctx context.Context, r *Request) (*LeasedConn, error) {
	w := p.waiterFor(cluster.Backend{}, r)
	w.primary = true
	return w.Wait(ctx)
}

// AcquirePrimaryFirst is like AcquirePrimary, but for a client that is still logging in. It does not wait
// while an operator has paused the primary.
func (p *Pool) AcquirePrimaryFirst(ctx context.Context, r *Request) (*LeasedConn, error) {
	w := p.waiterFor(cluster.Backend{}, r)
	w.primary, w.starting = true, true
	return w.Wait(ctx)
}

// blockedBy reports whether h, the cluster's current restriction on using the primary, prevents w from
// getting a connection. A block on statements does not apply to a client that is still logging in, because a
// login only establishes the client's identity.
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

// waitsForPrimary reports whether w is waiting because there is no reachable primary, as opposed to waiting
// for a free connection.
func (w *Waiter) waitsForPrimary() bool {
	switch w.state {
	case awaitsPrimary:
		return true
	case awaitsConn, awaitsLogin:
		return w.primary && w.pool.backoff.active
	case waiterNew, waiterServed:
	}
	return false
}

// noteNoPrimary records the first time at which w found no reachable primary.
func (w *Waiter) noteNoPrimary(now time.Time) {
	if w.noPrimarySince.IsZero() {
		w.noPrimarySince = now
	}
}

// holdTimeout returns how long w may wait for a primary. A wait that overlaps a major upgrade also gets the limit for
// that upgrade's pause, so that hold.timeout is left for a rollback. The caller must hold p.mu.
func (p *Pool) holdTimeout(w *Waiter) time.Duration {
	if ended := p.mu.upgradeEnded; ended.IsZero() || !w.noPrimarySince.IsZero() && w.noPrimarySince.Before(ended) {
		return p.mu.cfg.Hold.Timeout + p.mu.upgradePause
	}
	return p.mu.cfg.Hold.Timeout
}

// withHoldTimeout limits a login on the primary to the time that remains of w's hold.timeout. It returns ctx
// unchanged if w is waiting for a specific backend.
func (p *Pool) withHoldTimeout(ctx context.Context, w *Waiter) (context.Context, context.CancelFunc) {
	if !w.primary {
		return ctx, func() {}
	}
	p.mu.Lock()
	limit := p.holdTimeout(w)
	p.mu.Unlock()
	if !w.noPrimarySince.IsZero() {
		limit -= time.Since(w.noPrimarySince)
	}
	return context.WithTimeout(ctx, limit)
}

// primaryPool returns the backend pool of the primary, or an error if the primary cannot be used. It does not
// check whether the primary is paused or being replaced. The caller must have just called reconcile.
func (p *Pool) primaryPool() (*backendPool, error) {
	state := p.mu.state
	if state == nil {
		return nil, errNoPrimary // the pool was shut down before its first use
	}
	b := state.Backend(state.Primary)
	if b == nil {
		return nil, errNoPrimary
	}
	return p.usablePool(*b)
}

// joinPrimary adds w to the queue of the primary's pool or, if no primary can be used, to the list of waiters
// for a primary.
func (p *Pool) joinPrimary(w *Waiter) ([]*BackendConn, error) {
	bp, err := p.primaryPool()
	if err == nil && w.blockedBy(p.mu.state.PrimaryBlock()) {
		err = errDraining
	}
	if (err != nil || bp.backoff.active) && w.noPrimarySince.IsZero() && p.countAwaitingPrimary() >= p.mu.cfg.Hold.MaxClients {
		p.refused.Add(1)
		return nil, &pgwire.Error{Code: pgerrcode.CannotConnectNow, Message: fmt.Sprintf(
			"pgproxy: no primary, and too many clients are already waiting for one (hold.max_clients %d)", p.mu.cfg.Hold.MaxClients)}
	}
	if err != nil {
		p.awaitPrimary(w)
		return nil, nil
	}
	bp.enqueue(w)
	return bp.dispatch(), nil
}

// awaitPrimary adds w to the list of waiters for a primary.
func (p *Pool) awaitPrimary(w *Waiter) {
	w.noteNoPrimary(time.Now())
	w.state, w.pool, w.at = awaitsPrimary, nil, insert(p.awaitingList(w), w)
}

// awaitingList returns the list in which w waits for a primary.
func (p *Pool) awaitingList(w *Waiter) *list.List {
	if w.starting {
		return &p.mu.loginsAwaitingPrimary
	}
	return &p.mu.awaitingPrimary
}

// firstUnblocked returns the earliest waiter for a primary that the cluster state does not block, or nil.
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

// requeueForPrimary moves the requests that are waiting for a primary to the queue of the primary's pool, if
// a primary is usable. Requests that the cluster state still blocks stay where they are. Moving a request
// does not wake its caller.
func (p *Pool) requeueForPrimary() []*BackendConn {
	w := p.firstUnblocked()
	if w == nil {
		return nil
	}
	bp, err := p.primaryPool()
	if err != nil {
		return nil
	}
	for ; w != nil; w = p.firstUnblocked() {
		p.awaitingList(w).Remove(w.at)
		bp.enqueue(w)
	}
	return bp.dispatch()
}

// suspendPrimaryWaiters takes the requests for the current primary out of bp's queues. They wait until the
// primary is no longer paused, suspended or being replaced.
func (bp *backendPool) suspendPrimaryWaiters() { bp.clearQueues(nil) }

// clearQueues moves the requests that asked for the current primary back to the list of requests that wait
// for a usable primary. Requests for this specific backend fail with err, or stay queued if err is nil.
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
	// There may be thousands of waiters. Sorting them first lets each insertion stop at the end of the list.
	slices.SortFunc(again, func(a, b *Waiter) int { return cmp.Compare(a.seq, b.seq) })
	for _, w := range again {
		bp.parent.awaitPrimary(w)
	}
}

// AwaitingPrimary returns the number of requests that are waiting for a usable primary.
func (p *Pool) AwaitingPrimary() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.countAwaitingPrimary()
}

// countAwaitingPrimary implements AwaitingPrimary. The caller must hold p.mu.
func (p *Pool) countAwaitingPrimary() int {
	n := p.mu.awaitingPrimary.Len() + p.mu.loginsAwaitingPrimary.Len()
	for _, bp := range p.mu.byName {
		if bp.backoff.active {
			n += bp.primaryWaiters
		}
	}
	return n
}

// Refuse counts a login or statement whose wait for a primary has timed out, and returns the error to send to
// its client.
func (p *Pool) Refuse(timeout time.Duration) *pgwire.Error {
	p.refused.Add(1)
	return NoPrimary(p.deps.Cluster.State(), timeout)
}

// Refused returns the number of logins and statements that have failed because no primary was available.
func (p *Pool) Refused() uint64 { return p.refused.Load() }
