package pool

import (
	"cmp"
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// warm opens connections in the background until each active user pool has pool.min idle ones. It logs in
// using the user pool's most recent request. It skips backends that have waiters, and respects pool.connects.
func (p *Pool) warm() {
	p.locked(func() []*BackendConn {
		if p.mu.cfg.Min == 0 && len(p.mu.routes) == 0 || p.mu.shutdown {
			return nil
		}
		// With a short pool.lifetime, an unused pool would otherwise replace its connections again and again.
		limit := time.Now().Add(-min(p.mu.cfg.Idle, cmp.Or(p.mu.cfg.Lifetime, p.mu.cfg.Idle)))
		for _, bp := range p.mu.byName {
			if !p.mayWarm(bp) {
				continue
			}
			for _, up := range bp.users {
				for up.lastRequest != nil && up.lastUsed.After(limit) && bp.belowMinIdle(up) && bp.opening < p.mu.cfg.Connects && !bp.atCeiling() {
					bp.addReservation(up)
					bp.opening++
					up.warming++
					grant, r := bp.newGrant(nil), up.lastRequest
					p.background.Go(func() { p.warmOne(up, grant, r) })
				}
			}
		}
		return nil
	})
}

// KeepsMin reports whether any database and user has been used recently enough for pool.min to apply.
func (p *Pool) KeepsMin() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	for _, bp := range p.mu.byName {
		for _, up := range bp.users {
			if up.minIdle(now) > 0 {
				return true
			}
		}
	}
	return false
}

// mayWarm reports whether connections for pool.min may be opened on bp now.
func (p *Pool) mayWarm(bp *backendPool) bool {
	if bp.backoff.active || bp.logins.Len() > 0 || len(bp.queues) > 0 || bp.backend.Status != cluster.StatusUp {
		return false
	}
	if !bp.primary {
		return bp.backend.Role == cluster.RoleStandby
	}
	_, err := p.primaryPool()
	return err == nil && !p.mu.state.PrimaryBlocked()
}

// belowMinIdle reports whether up has fewer than pool.min idle connections, counting those being opened for
// pool.min, and its limits allow another one. It returns false for replication connections.
func (bp *backendPool) belowMinIdle(up *userPool) bool {
	return len(up.idle)+up.warming < up.min && !up.key.Replication && bp.exceededBound(up, 1) == boundNone
}

// warmOne opens one connection using the request r and adds it to the pool.
func (p *Pool) warmOne(up *userPool, grant grant, r *Request) {
	// No context is needed here, because dial aborts the login itself when the backend's connections are
	// retired.
	c, _, err := p.dial(context.Background(), grant, r, true)
	if err == nil {
		p.store(grant.pool, c, false)
	}
	p.mu.Lock()
	// Decrement only after the connection is in the pool. Otherwise warm would miss it and open one too many.
	up.warming--
	if err != nil && up.lastRequest == r {
		up.lastRequest = nil // stop warming this user pool until its next request
	}
	p.mu.Unlock()
	if err != nil {
		p.deps.Log.Debug("could not open a connection for pool.min", "backend", grant.backend.Name, "error", err)
		return
	}
	// Wake Run, because pool.min may require more connections.
	p.wake.Set()
}

// inheritUserPools prepares a new primary for the clients that are about to arrive. It copies the most recent
// request of each database and user from the other backends, so that pool.min connections are opened for
// them.
func (bp *backendPool) inheritUserPools() {
	for _, other := range bp.parent.mu.byName {
		for key, up := range other.users {
			if other == bp || up.lastRequest == nil {
				continue
			}
			if own := bp.userPool(key); own.lastUsed.Before(up.lastUsed) {
				own.lastRequest, own.lastUsed = up.lastRequest, up.lastUsed
			}
		}
	}
}
