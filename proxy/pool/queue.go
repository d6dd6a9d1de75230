package pool

import (
	"container/list"
	"fmt"
	"slices"
	"time"
)

// A request for a connection first waits, in order of arrival, in the queue for its database and user. When
// the limits allow a new connection, the waiter receives a reservation, which counts against those limits. It
// then moves to backendPool.logins until its login can start. It still accepts an idle connection if one
// becomes available first.
//
// These invariants hold whenever Pool.mu is not held:
//
//   - If a waiter has no reservation, there is neither an idle connection nor free capacity that could serve
//     it.
//   - If a waiter has a reservation, there is no idle connection that could serve it.
//   - Every login that could start has started.

// join adds w to the queue of its backend, or to the list of waiters for a primary.
func (p *Pool) join(w *Waiter) ([]*BackendConn, error) {
	if w.seq == 0 {
		p.mu.arrivals++
		w.seq = p.mu.arrivals
	}
	if w.primary {
		return p.joinPrimary(w)
	}
	bp, err := p.usablePool(w.backend)
	switch {
	case err != nil:
	case bp.primary && w.starting && w.blockedBy(p.mu.state.PrimaryBlock()):
		err = errDraining
	case bp.backoff.active:
		err = errBackoff
	}
	if err != nil {
		return nil, fmt.Errorf("connect to backend %q: %w", w.backend.Name, err)
	}
	bp.enqueue(w)
	out := bp.dispatch()
	if w.unlessFull && w.state == awaitsConn {
		bp.dequeue(w)
		return out, fmt.Errorf("connect to backend %q: %w", w.backend.Name, errFull)
	}
	return out, nil
}

// enqueue inserts w into the queue of its user pool, in order of arrival.
func (bp *backendPool) enqueue(w *Waiter) {
	up := bp.addWaiter(w)
	if up.waiting.Len() == 0 {
		bp.queues = append(bp.queues, up)
	}
	bp.parent.advanceIfUrgent(w)
	w.state, w.at = awaitsConn, insert(&up.waiting, w)
	bp.parent.queued.Add(1)
	if !bp.primary {
		bp.parent.standbyQueued.Set()
	}
}

// addWaiter associates w with this backend pool and returns its user pool. It does not insert w into a list.
func (bp *backendPool) addWaiter(w *Waiter) *userPool {
	up := bp.userPool(w.request.User)
	now := time.Now()
	w.pool, w.overtaken = bp, 0
	if !w.requeued {
		w.queuedAt = now
	}
	up.lastRequest, up.lastUsed = w.request, now
	if w.primary {
		bp.primaryWaiters++
	}
	if up.refusal != nil {
		bp.parent.wake.Set()
	}
	if bp.backoff.active {
		w.noteNoPrimary(now)
		// Wake Run to schedule the next login attempt. It may not have scheduled one while there were no
		// waiters.
		bp.parent.wake.Set()
	}
	return up
}

// insert adds w to a list in order of arrival. It searches from the back, where w usually belongs.
func insert(waiters *list.List, w *Waiter) *list.Element {
	for at := waiters.Back(); at != nil; at = at.Prev() {
		if at.Value.(*Waiter).seq < w.seq {
			return waiters.InsertAfter(w, at)
		}
	}
	return waiters.PushFront(w)
}

// dequeue removes w from the queue in which it waits, and frees any capacity that was reserved for it.
func (bp *backendPool) dequeue(w *Waiter) {
	up := bp.userPool(w.request.User)
	if w.primary {
		bp.primaryWaiters--
	}
	switch w.state {
	case awaitsConn:
		bp.leaveUserPool(w, up)
	case awaitsLogin:
		bp.logins.Remove(w.at)
		up.pending--
		bp.releaseReservation(up)
	case waiterNew, awaitsPrimary, waiterServed: // the waiter is in none of this backend's lists
	}
}

func (bp *backendPool) leaveUserPool(w *Waiter, up *userPool) {
	up.waiting.Remove(w.at)
	bp.parent.queued.Add(-1)
	if up.waiting.Len() == 0 {
		bp.queues = slices.DeleteFunc(bp.queues, func(o *userPool) bool { return o == up })
	}
}

// enqueueFirst reserves capacity for a new connection for w and queues its login ahead of all ordinary
// waiters.
func (bp *backendPool) enqueueFirst(w *Waiter) {
	bp.parent.mu.exchanges++
	w.seq = bp.parent.mu.exchanges
	bp.reserve(w, bp.addWaiter(w))
}

// reserve counts a new connection for w against the limits and adds w to the list of pending logins.
func (bp *backendPool) reserve(w *Waiter, up *userPool) {
	bp.addReservation(up)
	up.pending++
	w.state, w.at = awaitsLogin, insert(&bp.logins, w)
}

// dispatch serves as many waiters as possible, in order of arrival. A user pool that is blocked by a limit
// does not hold up other user pools. It returns the idle connections that it evicted to free capacity, which
// the caller must close.
func (bp *backendPool) dispatch() (out []*BackendConn) {
	bp.round++
	for {
		up := bp.nextQueue()
		if up == nil {
			break
		}
		w := up.next()
		if c := up.take(w.request); c != nil {
			up.congestion.served = true
			bp.dequeue(w)
			bp.grant(w, c)
			continue
		}
		if !bp.ensureCapacity(up, &out) {
			up.blockedRound = bp.round
			continue
		}
		up.congestion.served = true
		bp.leaveUserPool(w, up)
		bp.reserve(w, up)
	}
	bp.startLogins(&out)
	return out
}

// nextQueue returns the user pool with the earliest request that waits for an idle connection or free capacity. It
// skips the user pools that the current call of dispatch has found to be blocked by a limit.
func (bp *backendPool) nextQueue() (up *userPool) {
	var w *Waiter
	for _, o := range bp.queues {
		if o.blockedRound == bp.round {
			continue
		}
		if head := o.waiting.Front().Value.(*Waiter); w == nil || head.seq < w.seq {
			w, up = head, o
		}
	}
	return up
}

// startLogins starts pending logins, up to pool.connects at a time. While the primary is not accepting
// logins, it starts only one per retry interval. It appends the idle connections that must make room to out.
func (bp *backendPool) startLogins(out *[]*BackendConn) {
	for bp.logins.Len() > 0 && bp.opening < max(bp.parent.mu.cfg.Connects, 1) {
		w := bp.logins.Front().Value.(*Waiter)
		if bp.backoff.active && !bp.backoff.allowAttempt(bp.parent.mu.cfg.Retry) {
			return
		}
		up := bp.userPool(w.request.User)
		if up.refusal == nil { // otherwise mayExceedServerLimit has made room
			bp.stayBelowCeiling(out)
		}
		bp.dequeue(w)
		// dequeue freed the capacity that was reserved for w. Reserve it again for the new connection.
		bp.addReservation(up)
		bp.opening++
		bp.grant(w, nil)
	}
}

// grant gives w the connection c or, if c is nil, permission to open a new one.
func (bp *backendPool) grant(w *Waiter, c *BackendConn) {
	if c != nil {
		c.status = connCheckedOut
	}
	w.deliver(bp.newGrant(c))
}

// newGrant returns the result for a waiter that receives the idle connection c or, if c is nil, permission to
// open a new one.
func (bp *backendPool) newGrant(c *BackendConn) grant {
	g := grant{pool: bp, backend: bp.backend, conn: c, gen: bp.gen, genCtx: bp.genCtx}
	if c != nil {
		g.check = bp.pendingCheck(c)
	}
	if bp.primary {
		// The term is not nil here. usablePool starts it before a request is queued for the primary, and
		// ending it empties the queues.
		g.term = bp.parent.mu.term
	}
	return g
}

// grantOrKeep gives a clean connection to a waiter that can use it, or adds it to the idle list. It returns
// the connections that the caller must close.
func (bp *backendPool) grantOrKeep(c *BackendConn) (out []*BackendConn) {
	up := c.userPool
	if bp.exceededBound(up, 0) != boundNone { // the pool is over a limit, for example after the limit was lowered
		bp.forget(c)
		return append(bp.dispatch(), c)
	}
	c.status = connIdle
	if up.pending > 0 {
		for at := bp.logins.Front(); at != nil; at = at.Next() {
			if w := at.Value.(*Waiter); w.request.User == up.key && w.request.accepts(c) {
				bp.dequeue(w)
				bp.grant(w, c)
				return bp.dispatch()
			}
		}
	}
	if w := bp.overtaker(c); w != nil {
		bp.dequeue(w)
		bp.grant(w, c)
		return bp.dispatch()
	}
	up.idle = append(up.idle, c)
	if len(bp.queues) > 0 {
		out = bp.dispatch()
	}
	bp.trim(up, &out)
	return out
}

// maxOvertakes limits how many later waiters may be served ahead of the first waiter in a queue.
const maxOvertakes = 8

// overtaker returns a later waiter that may take c ahead of the first waiter, because the session state left
// in c suits it but not the first waiter. Without overtaking, both waiters would need a new connection. It
// returns nil if the first waiter should be served next.
func (bp *backendPool) overtaker(c *BackendConn) *Waiter {
	at := c.userPool.waiting.Front()
	if at == nil || len(bp.queues) > 1 {
		return nil
	}
	first := at.Value.(*Waiter)
	if c.Key != first.request.Key || first.request.accepts(c) || first.overtaken >= maxOvertakes {
		return nil
	}
	for range maxOvertakes {
		if at = at.Next(); at == nil {
			return nil
		}
		if w := at.Value.(*Waiter); w.request.accepts(c) {
			first.overtaken++
			return w
		}
	}
	return nil
}

// eachWaiter calls f for every waiter on this backend. f may remove the waiter from its list.
func (bp *backendPool) eachWaiter(f func(*Waiter)) {
	walk := func(waiters *list.List) {
		for at := waiters.Front(); at != nil; {
			w := at.Value.(*Waiter)
			at = at.Next()
			f(w)
		}
	}
	for _, up := range slices.Clone(bp.queues) {
		walk(&up.waiting)
	}
	walk(&bp.logins)
}

// Queued returns the number of requests that are waiting for an idle connection or for the limits to allow a
// new one.
func (p *Pool) Queued() int { return int(p.queued.Load()) }

// Crowded reports whether r would have a long wait on at least one of the backends, because its database and
// user have more queued requests than connections there.
func (p *Pool) Crowded(r *Request, backends ...string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(backends, func(name string) bool { return p.userPoolOn(name, r.User).crowded() })
}

// ServesMore reports whether another session of the given user can probably be served without a new server
// login. That is the case if the user has an idle connection or has reached a limit on at least one server.
// Standbys count too, because read-only clients may have no connection to the primary.
func (p *Pool) ServesMore(of User) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, bp := range p.mu.byName {
		if up := bp.users[of]; up != nil && (len(up.idle) > 0 || bp.exceededBound(up, 1) != boundNone) {
			return true
		}
	}
	return false
}

// Awaited reports whether the first request that is queued for the same backend, database and user as lc
// could use lc.
func (p *Pool) Awaited(lc *LeasedConn) bool {
	if p.queued.Load() == 0 {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return lc.userPool.firstWaiterAccepts(lc.BackendConn)
}

// firstWaiterAccepts reports whether the waiter that is served next can use c.
func (up *userPool) firstWaiterAccepts(c *BackendConn) bool {
	return up.waiting.Len() > 0 && up.next().request.accepts(c)
}

// userPoolOn returns the user's pool on the named backend, or nil.
func (p *Pool) userPoolOn(backend string, of User) *userPool {
	bp := p.mu.byName[backend]
	if bp == nil {
		return nil
	}
	return bp.users[of]
}

// crowded reports whether up has more waiters than connections.
func (up *userPool) crowded() bool { return up != nil && up.waiting.Len() > max(up.reserved, 1) }
