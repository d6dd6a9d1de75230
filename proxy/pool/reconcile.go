package pool

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Run maintains the pool until ctx is done. It follows changes of the cluster state and the lease, closes
// expired connections, and opens connections for pool.min. Before it returns, it closes all idle connections
// and waits for those that are being reset.
func (p *Pool) Run(ctx context.Context) {
	upkeep := time.NewTicker(time.Hour)
	defer upkeep.Stop()
	lease := time.NewTimer(0)
	defer lease.Stop()
	every := time.Duration(0)
	for {
		changed, leased := p.deps.Cluster.Changed(), p.deps.Lease.Changed()
		p.locked(func() []*BackendConn { return append(p.reconcile(), p.retryDue()...) })
		p.acknowledge()
		p.warm()
		lease.Reset(p.nextWakeup())
		if e := expiryInterval(p.settings()); e != every {
			every = e
			upkeep.Reset(e)
		}
		select {
		case <-ctx.Done():
			p.shutdown()
			return
		case <-changed:
			p.locked(p.retryNow)
		case <-leased:
			p.locked(p.retryNow)
		case <-lease.C:
		case <-p.wake:
		case <-upkeep.C:
			p.locked(p.expire)
		}
	}
}

// expiryInterval returns how often to look for connections that have exceeded pool.idle or pool.lifetime.
func expiryInterval(cfg Settings) time.Duration {
	every := min(cfg.Idle/2, time.Minute)
	if cfg.Lifetime > 0 {
		every = min(every, cfg.Lifetime/20)
	}
	return max(every, time.Millisecond)
}

// nextWakeup returns the time until the lease expires or the next login attempt is due, whichever is first.
func (p *Pool) nextWakeup() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	next := time.Hour
	if p.mu.term != nil {
		next = p.mu.term.remaining()
	}
	for _, bp := range p.mu.byName {
		if bp.backoff.active && bp.logins.Len() > 0 {
			next = min(next, max(time.Until(bp.backoff.next), time.Millisecond))
		}
		if try := bp.nextTry(); !try.IsZero() {
			next = min(next, max(time.Until(try), time.Millisecond))
		}
	}
	return next
}

// acknowledge closes the connections of the primary's ended terms. If a failover or switchover has reached
// cluster.PhaseBarrier, it then records that this member can no longer write to the old primary.
func (p *Pool) acknowledge() {
	p.mu.Lock()
	state, leaving := p.mu.state, slices.Clone(p.mu.leaving)
	p.mu.Unlock()
	p.closeTerms(leaving)
	if state.Epoch < p.acknowledged.Load() {
		p.acknowledged.Store(0) // this member has joined another cluster, which may reuse the operation ID
	}
	if state.Operation.BarrierBegun() && p.acknowledged.Swap(state.Operation.ID) != state.Operation.ID {
		p.deps.Nudge()
	}
}

// BarrierAcknowledged returns the ID of the last failover or switchover for which this member has completed
// the barrier, or 0 if there is none. The barrier is complete when every connection to the old primary is
// closed, including those that were being opened, and no write to it is in progress.
func (p *Pool) BarrierAcknowledged() uint64 { return p.acknowledged.Load() }

// locked calls f with p.mu held. After unlocking, it closes the connections that f returned, and those to a
// primary that this member may no longer use.
func (p *Pool) locked(f func() []*BackendConn) {
	p.mu.Lock()
	out := f()
	leaving := slices.Clone(p.mu.leaving)
	p.mu.Unlock()
	p.closeTerms(leaving)
	terminate(out)
}

// terminate closes connections that have been removed from the pool. The caller must not hold Pool.mu.
func terminate(conns []*BackendConn) {
	for _, c := range conns {
		c.Terminate()
	}
}

// closeTerms closes all connections of the given terms and waits until they are closed.
func (p *Pool) closeTerms(leaving []*PrimaryTerm) {
	if len(leaving) == 0 {
		return
	}
	for _, t := range leaving {
		t.end()
		t.logEnd(p.deps.Log)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.leaving = slices.DeleteFunc(p.mu.leaving, func(t *PrimaryTerm) bool { return slices.Contains(leaving, t) })
}

// reconcile updates the pool to match the cluster state:
//
//  1. It closes all connections, including checked-out ones, to a backend that was removed, is being rebuilt
//     or is no longer the primary. It does the same for a standby that went down, whose reads can run
//     elsewhere, and for the primary when its term is over.
//  2. It stops reusing the connections to a backend that was promoted, or that is no longer up for any other
//     reason. Checked-out connections stay open until they are released. A primary that is not reported as up
//     may still serve them, and no other server can while the cluster state names it as the primary.
//
// If there is a usable primary, reconcile then moves the requests that were waiting for one to its queue.
func (p *Pool) reconcile() []*BackendConn {
	if p.mu.shutdown {
		return nil
	}
	return append(p.reconcileBackends(), p.requeueForPrimary()...)
}

func (p *Pool) reconcileBackends() (out []*BackendConn) {
	state := p.deps.Cluster.State()
	if t := p.mu.term; t != nil && (state.Primary != t.backend || state.Timeline != t.timeline || t.Status() == TermOver) {
		out = p.endTerm()
	} else if !t.Valid() {
		p.mu.byName[t.backend].suspendPrimaryWaiters()
	}
	if state == p.mu.state {
		return out
	}
	if u := state.Upgrading(); u != nil {
		p.mu.upgradePause, p.mu.upgradeEnded = u.MaxPause, time.Time{}
	} else if p.mu.upgradePause > 0 && p.mu.upgradeEnded.IsZero() {
		p.mu.upgradeEnded = time.Now()
	}
	p.mu.state = state
	for name, bp := range p.mu.byName {
		b := state.Backend(name)
		if b == nil || b.Address != bp.backend.Address {
			if p.mu.term != nil && p.mu.term.backend == name {
				out = append(out, p.endTerm()...)
			}
			out = append(out, bp.retire(true)...)
			delete(p.mu.byName, name)
		}
	}
	for _, b := range state.Backends {
		primary := state.Primary == b.Name
		bp := p.mu.byName[b.Name]
		if bp == nil {
			bp = &backendPool{
				parent: p, primary: primary, backend: b, conns: make(map[*BackendConn]struct{}),
				users: make(map[User]*userPool), byLimit: make([]int, len(p.mu.cfg.Limits)),
				initialParams: make(map[Key]*InitialParams),
			}
			bp.genCtx, bp.endGen = context.WithCancelCause(context.Background())
			p.mu.byName[b.Name] = bp
			if primary {
				bp.inheritUserPools()
			}
			continue
		}
		before, demoted := bp.backend.Status, bp.primary && !primary
		rebuilt := b.Status != before && b.Status == cluster.StatusRecovering
		promoted := primary && !bp.primary
		bp.backend, bp.primary = b, primary
		left := b.Status != before && before == cluster.StatusUp
		lost := b.Status != before && b.Status == cluster.StatusDown
		if demoted || promoted || left || rebuilt || lost {
			// For a former primary, this also closes the connections from its time as a standby. This member
			// must not confirm that it has stopped using the old primary while any connection to that server
			// is open.
			out = append(out, bp.retire(demoted || rebuilt || lost && !primary)...)
		}
		if demoted || promoted {
			bp.backoff = backoff{}
		}
		if promoted {
			bp.inheritUserPools()
		}
		if primary && state.PrimaryBlocked() {
			bp.suspendPrimaryWaiters()
		}
		out = append(out, bp.applyLimits()...) // the backend's max_connections may have changed
	}
	return out
}

// settings returns the current settings.
func (p *Pool) settings() Settings {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.cfg
}

// current returns the pool for b if the backend still has the address and role given in b and, if it is the
// primary, the term is valid. It returns nil otherwise, after shutdown, or if the cluster state has changed
// since the last reconcile.
func (p *Pool) current(b *cluster.Backend) *backendPool {
	if p.mu.shutdown || p.deps.Cluster.State() != p.mu.state {
		return nil
	}
	bp := p.mu.byName[b.Name]
	if bp == nil || bp.backend.Address != b.Address || bp.primary != (b.Role == cluster.RolePrimary) {
		return nil
	}
	if bp.primary && (p.mu.term == nil || !p.mu.term.Valid()) {
		return nil
	}
	return bp
}

// available returns the pool for b if new work may start on it. It returns nil if Pool.current does, or if b
// is the primary and is paused or being replaced.
func (p *Pool) available(b *cluster.Backend) *backendPool {
	if bp := p.current(b); bp != nil && !(bp.primary && p.mu.state.PrimaryBlocked()) {
		return bp
	}
	return nil
}

// usablePool returns the pool for b, or an error if the backend no longer has the address and role given in
// b. For the primary, it starts a PrimaryTerm if there is none, and fails if this member holds no lease. The
// caller must have just called reconcile.
func (p *Pool) usablePool(b cluster.Backend) (*backendPool, error) {
	bp := p.mu.byName[b.Name]
	switch {
	case bp == nil || bp.backend.Address != b.Address || p.mu.shutdown:
		return nil, ErrRetryable
	case bp.primary != (b.Role == cluster.RolePrimary):
		return nil, ErrRetryable // b comes from an older cluster state
	case bp.primary && !p.mu.term.Valid():
		return nil, ErrNoLease
	case !bp.primary || p.mu.term != nil:
		return bp, nil
	}
	t := NewPrimaryTerm(b.Name, p.mu.state.Timeline, p.deps.Cluster, p.deps.Lease)
	if !t.Valid() {
		return nil, ErrNoLease
	}
	p.mu.term = t
	return bp, nil
}

// endTerm ends the period in which this member may use the current primary, and returns the idle connections
// to it for closing. closeTerms later closes those that are checked out or being opened.
func (p *Pool) endTerm() []*BackendConn {
	t := p.mu.term
	p.mu.term = nil
	t.expired = p.deps.Cluster.State().Primary == t.backend
	p.mu.leaving = append(p.mu.leaving, t)
	if bp := p.mu.byName[t.backend]; bp != nil {
		return bp.retire(false)
	}
	return nil
}

// AbandonPrimary closes all connections to the primary, and discards what it has not received. New connections may
// be opened at once.
func (p *Pool) AbandonPrimary() {
	p.locked(func() []*BackendConn {
		if p.mu.term == nil {
			return nil
		}
		p.mu.term.reported.Do(func() {}) // the caller knows the reason, which is none of those in logEnd
		return p.endTerm()
	})
}

// Term returns the PrimaryTerm to which a connection to b must belong if it is opened outside the pool. It
// returns nil if b is a standby.
func (p *Pool) Term(b cluster.Backend) (t *PrimaryTerm, err error) {
	p.locked(func() []*BackendConn {
		out := p.reconcile()
		var bp *backendPool
		if bp, err = p.usablePool(b); err == nil && bp.primary {
			t = p.mu.term
		}
		return out
	})
	return t, err
}

// AwaitTerm blocks while the primary's term is suspended, or until ctx ends.
func (p *Pool) AwaitTerm(ctx context.Context) {
	p.mu.Lock()
	t := p.mu.term
	p.mu.Unlock()
	if t != nil {
		t.Await(ctx)
	}
}

// retire stops all existing connections of bp from being reused. It aborts running logins, empties the
// queues, and returns the idle connections for closing. If hard is true, it also closes the checked-out
// connections.
func (bp *backendPool) retire(hard bool) (out []*BackendConn) {
	bp.gen++
	bp.endGen(fmt.Errorf("connect to backend %q: %w", bp.backend.Name, ErrRetryable))
	bp.clearQueues(context.Cause(bp.genCtx))
	bp.genCtx, bp.endGen = context.WithCancelCause(context.Background())
	bp.evictAll(&out)
	for c := range bp.conns {
		if c.checkout != nil && hard {
			// Close only the socket, because LeasedConn.Close would take the pool's lock, which is already
			// held. The session that uses the connection gets an I/O error and ends the checkout.
			_ = Abandon(c.Raw)
		}
	}
	return out
}

// CloseIdle closes the idle connections to a backend. Connections that are currently checked out or being
// opened are closed when they return to the pool. Waiters keep waiting.
func (p *Pool) CloseIdle(backend string) {
	p.locked(func() (out []*BackendConn) {
		bp := p.mu.byName[backend]
		if bp == nil {
			return nil
		}
		bp.gen++
		bp.evictAll(&out)
		return append(out, bp.dispatch()...)
	})
}

func (bp *backendPool) evictAll(out *[]*BackendConn) {
	for c := range bp.conns {
		if c.status == connIdle {
			bp.evict(c, out)
		}
	}
}

func (p *Pool) shutdown() {
	p.locked(func() (out []*BackendConn) {
		p.mu.shutdown = true
		for _, bp := range p.mu.byName {
			out = append(out, bp.retire(false)...)
		}
		return out
	})
	p.background.Wait()
}
