package pool

import (
	"cmp"
	"container/list"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/proxy/core"
)

// User identifies a user pool, which is the group of connections to one backend to which pool.size applies.
type User struct {
	Database, Name string
	Replication    bool // replication connections are not reused and not limited by pool.size
	// Route identifies the route of the clients, and is empty if they have none. Each route has its own pools.
	Route string
	// Mode is the pool mode of the clients. Empty means the configured one. Sessions keep their mode across a
	// reload, and sessions of different modes cannot share connections.
	Mode Mode
}

// sizing holds the keys of the `pool` section that a route can override, as they apply to one user pool.
type sizing struct {
	mode      Mode
	size, min int
	bounded   bool // true if size limits all connections, and not only the idle ones
}

// sizingFor returns the sizing of the user pool with the given key. p.mu must be held.
func (p *Pool) sizingFor(key User) sizing {
	cfg := p.mu.cfg.For(p.mu.routes[key.Route])
	z := sizing{mode: cmp.Or(key.Mode, cfg.Mode), size: cfg.Size, min: cfg.Min}
	z.bounded = (z.mode == Transaction || cfg.Bounded) && !key.Replication
	if z.bounded && z.mode != cfg.Mode {
		z.size = max(z.size, 1) // the sessions have outlived a change to session mode, which allows size 0
	}
	return z
}

// userPool holds the connections and waiters for one database and user on one backend, regardless of their
// startup parameters. All fields are guarded by Pool.mu.
type userPool struct {
	key  User
	pool *backendPool
	sizing
	// limit is the index of the entry in the `limits` configuration that applies to this pool, or -1 if none
	// limits it.
	limit    int
	reserved int            // number of open connections plus logins that are running or about to start
	idle     []*BackendConn // idle connections, most recently released last
	// waiting holds the requests (*Waiter) that need an idle connection or room under the limits, in order of
	// arrival.
	waiting list.List
	// pending counts this pool's requests that may open a connection but have not started their login.
	pending int
	warming int // number of connections being opened for pool.min
	pinned  int // number of connections that sessions keep between transactions
	// blockedRound is the value of backendPool.round when dispatch last failed to serve this pool's first
	// waiter.
	blockedRound uint64
	refusal      *serverRefusal // nil unless the server is refusing further connections
	lastRequest  *Request       // most recent request; used to open connections for pool.min
	// account is the BackendConn.Account of the most recent login. Connections with a different value are
	// outdated.
	account    any
	lastUsed   time.Time         // when a connection was last requested or released
	unreplaced [loginReasons]int // closed connections that have not been replaced yet, by reason
	// accepted is true if the server has accepted a login for this user pool.
	accepted bool

	congestion congestion
}

// find returns the user pool for key, or nil. Hashing a key takes several times as long as comparing it, and most
// statements belong to the same user pool as the previous one.
func (bp *backendPool) find(key *User) *userPool {
	if bp.lastFound == nil || bp.lastFound.key != *key {
		bp.lastFound = bp.users[*key]
	}
	return bp.lastFound
}

// dropUserPool deletes an empty user pool.
func (bp *backendPool) dropUserPool(up *userPool) {
	delete(bp.users, up.key)
	bp.lastFound = nil
}

// userPool returns the user pool for key, creating it if necessary.
func (bp *backendPool) userPool(key User) *userPool {
	up := bp.find(&key)
	if up == nil {
		up = bp.newUserPool(key)
		bp.users[key] = up
	}
	return up
}

// newUserPool returns an empty user pool, without adding it to bp.
func (bp *backendPool) newUserPool(key User) *userPool {
	return &userPool{key: key, pool: bp, sizing: bp.parent.sizingFor(key), limit: limitIndex(bp.parent.mu.cfg.Limits, key)}
}

// take removes and returns the best idle connection for r, or nil. It prefers recently used connections, so
// that the others can expire.
func (up *userPool) take(r *Request) *BackendConn { return up.remove(up.best(r)) }

// takeUnlessSuspect removes and returns the best idle connection for r. It returns nil if there is none, or
// if that connection must wait for a check that the server is still alive. It does not try the other idle
// connections then, because they usually have to wait too.
func (up *userPool) takeUnlessSuspect(r *Request) *BackendConn {
	i := up.best(r)
	if i >= 0 && up.pool.pendingCheck(up.idle[i]) != nil {
		return nil
	}
	return up.remove(i)
}

// takeExact removes and returns the idle connection with the given ID, if it has been checked out exactly
// uses times and can serve r. Otherwise it returns nil.
func (up *userPool) takeExact(r *Request, id, uses uint64) *BackendConn {
	return up.remove(slices.IndexFunc(up.idle, func(c *BackendConn) bool { return c.ID == id && c.Uses == uses && r.accepts(c) }))
}

// best returns the index of the best idle connection for r, or -1 if there is none. In order of importance,
// it prefers a connection that:
//
//  1. has exactly the key of r,
//  2. has leftover state that best fits the session,
//  3. is served by the client's own worker, which avoids contention between workers,
//  4. was used most recently.
//
// Criteria 2 and 3 rank only the connections that meet criterion 1. A connection to another standby than the
// probed one is the last resort.
func (up *userPool) best(r *Request) int {
	best, most, elsewhere := -1, 0, false
	for i := len(up.idle) - 1; i >= 0; i-- {
		c := up.idle[i]
		if !r.accepts(c) {
			continue
		}
		if up.pool.elsewhere(c) {
			elsewhere = true
			continue
		}
		points := 1
		if c.Key == r.Key {
			points += 1 + 2*int(r.fit(c))
			if r.Worker == nil || c.sock.ServedBy(r.Worker) {
				points++
			}
		}
		if points == 3+2*int(core.FitBest) {
			return i
		}
		if points > most {
			best, most = i, points
		}
	}
	if best < 0 && elsewhere {
		return up.bestElsewhere(r)
	}
	return best
}

// indexOf returns the index of c in up.idle.
func (up *userPool) indexOf(c *BackendConn) int { return slices.Index(up.idle, c) }

// remove removes and returns the idle connection at index i. It returns nil if i is -1.
func (up *userPool) remove(i int) *BackendConn {
	if i < 0 {
		return nil
	}
	c := up.idle[i]
	up.idle = slices.Delete(up.idle, i, i+1)
	return c
}

// addReservation counts one more connection of up against the limits.
func (bp *backendPool) addReservation(up *userPool) { bp.adjustReservations(up, 1) }

func (bp *backendPool) releaseReservation(up *userPool) { bp.adjustReservations(up, -1) }

func (bp *backendPool) adjustReservations(up *userPool, n int) {
	bp.reserved += n
	up.reserved += n
	if up.limit >= 0 {
		bp.byLimit[up.limit] += n
	}
}

// bound identifies a limit that can prevent a user pool from opening a connection.
type bound int

const (
	boundNone bound = iota
	boundSize
	boundLimit
	boundBackend
	// boundServer is the number of connections that the server allows, as learned from a refused login.
	boundServer
	boundConnects
)

// exceededBound returns the most specific limit that n more connections in up would exceed, or boundNone.
func (bp *backendPool) exceededBound(up *userPool, n int) bound {
	p := bp.parent
	switch limit := bp.backend.MaxConnections; {
	case up.bounded && up.exceedsSize(n):
		return boundSize
	case up.limit >= 0 && bp.byLimit[up.limit]+n > p.mu.cfg.Limits[up.limit].MaxConnections:
		return boundLimit
	case limit > 0 && bp.reserved+n > limit:
		return boundBackend
	case n > 0 && up.exceedsServerLimit(n):
		return boundServer
	}
	return boundNone
}

// SetKept records whether a session is pinned to lc, which means that it keeps lc between transactions. A
// pinned connection cannot serve other sessions, so the pool may open an extra one for each, up to pool.size
// extra connections.
func (p *Pool) SetKept(lc *LeasedConn, kept bool) {
	c := lc.BackendConn
	p.locked(func() []*BackendConn {
		if c.pinned == kept || c.userPool.mode != Transaction {
			return nil
		}
		c.pinned = kept
		if !kept {
			c.userPool.pinned--
			return nil
		}
		c.userPool.pinned++
		return c.userPool.pool.dispatch()
	})
}

// describeBound names the limit b for an error message, using its configuration key if it has one.
func (bp *backendPool) describeBound(up *userPool, b bound) string {
	cfg := &bp.parent.mu.cfg
	switch b {
	case boundSize:
		return fmt.Sprintf("pool.size %d", up.size)
	case boundLimit:
		e := &bp.parent.mu.cfg.Limits[up.limit]
		return fmt.Sprintf("limits.max_connections %d%s", e.MaxConnections, e.Scope())
	case boundBackend:
		return fmt.Sprintf("backends.max_connections %d", bp.backend.MaxConnections)
	case boundServer:
		return "the server's own connection limit"
	case boundConnects:
		return fmt.Sprintf("pool.connects %d", cfg.Connects)
	case boundNone:
	}
	return "earlier requests are still queued"
}

// ensureCapacity reports whether up may open another connection. If a limit is reached, it evicts the
// longest-idle connections that count against that limit and appends them to out.
func (bp *backendPool) ensureCapacity(up *userPool, out *[]*BackendConn) bool {
	for {
		b := bp.exceededBound(up, 1)
		switch b {
		case boundNone:
			return true
		case boundServer:
			return bp.mayExceedServerLimit(up)
		case boundSize, boundLimit, boundBackend, boundConnects:
		}
		c := bp.oldest(up, b)
		if c == nil {
			return false
		}
		bp.evict(c, out)
	}
}

// trim evicts idle connections while up is over one of its limits, and appends them to out. They may come
// from other user pools that share the limit.
func (bp *backendPool) trim(up *userPool, out *[]*BackendConn) {
	for {
		b := bp.exceededBound(up, 0)
		if b == boundNone {
			break
		}
		c := bp.oldest(up, b)
		if c == nil {
			break
		}
		bp.evict(c, out)
	}
	for len(up.idle) > up.size { // pool.size always limits the idle connections
		bp.evict(up.idle[0], out)
	}
}

// evict removes the idle connection c from the pool and appends it to out for closing.
func (bp *backendPool) evict(c *BackendConn, out *[]*BackendConn) {
	c.userPool.remove(c.userPool.indexOf(c))
	bp.forget(c)
	*out = append(*out, c)
}

// oldest returns the idle connection to close when up has reached the limit b, or nil if there is none. It
// prefers a connection of up whose role or database has changed since its login. Otherwise it takes the
// longest-idle connection that counts against b. Its cost is linear in the number of user pools.
func (bp *backendPool) oldest(up *userPool, b bound) *BackendConn {
	if c := up.outdated(); c != nil {
		return c
	}
	if b == boundSize {
		if len(up.idle) == 0 {
			return nil
		}
		return up.idle[0]
	}
	return bp.longestIdle(func(o *userPool) bool { return b != boundLimit || o.limit == up.limit })
}

// longestIdle returns the longest-idle connection among the user pools for which counts returns true, or nil.
func (bp *backendPool) longestIdle(counts func(*userPool) bool) (oldest *BackendConn) {
	for _, o := range bp.users {
		if len(o.idle) == 0 || !counts(o) {
			continue
		}
		if c := o.idle[0]; oldest == nil || c.idleSince.Before(oldest.idleSince) {
			oldest = c
		}
	}
	return oldest
}

// outdated returns an idle connection whose role or database has changed since it logged in, or nil if there
// is none. It detects this by comparing Account with that of the most recent login.
func (up *userPool) outdated() *BackendConn {
	if i := slices.IndexFunc(up.idle, func(c *BackendConn) bool { return c.Account != up.account }); i >= 0 {
		return up.idle[i]
	}
	return nil
}

// Configure applies new settings. Excess idle connections are closed immediately, and excess checked-out
// connections when they are released.
func (p *Pool) Configure(cfg Settings) {
	p.locked(func() []*BackendConn {
		p.mu.cfg = cfg
		return p.applySettings()
	})
}

// ConfigureRoutes is like Configure for the settings of the routes. The keys of routes are values of User.Route.
// The caller must not change the map afterwards.
func (p *Pool) ConfigureRoutes(routes map[string]RouteConfig) {
	p.locked(func() []*BackendConn {
		p.mu.routes = routes
		return p.applySettings()
	})
}

// applySettings updates all pools after a change of the settings, and returns the connections to close.
func (p *Pool) applySettings() (out []*BackendConn) {
	for _, bp := range p.mu.byName {
		bp.byLimit = make([]int, len(p.mu.cfg.Limits))
		for _, up := range bp.users {
			up.sizing = p.sizingFor(up.key)
			if up.limit = limitIndex(p.mu.cfg.Limits, up.key); up.limit >= 0 {
				bp.byLimit[up.limit] += up.reserved
			}
		}
		out = append(out, bp.applyLimits()...)
	}
	return out
}

// applyLimits evicts excess idle connections and serves waiters after the limits have changed.
func (bp *backendPool) applyLimits() (out []*BackendConn) {
	for _, up := range bp.users {
		bp.trim(up, &out)
	}
	return append(out, bp.dispatch()...)
}
