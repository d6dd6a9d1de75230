package pool

import (
	"container/list"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/proxy/session"
)

// User tells for which connections of one backend pool.size is meant.
type User struct {
	Database, Name string
	Replication    bool // not pooled, nor bounded by pool.size
}

// userPool is the connections of one database and user on one backend, whatever their
// startup parameters. All fields are guarded by Pool.mu.
type userPool struct {
	key        User
	pool       *backendPool
	limit      int               // index of the entry of `limits` that holds for it; -1: none
	open       int               // places taken, as in backendPool
	idle       []*BackendConn    // in the order in which they became idle: the last is used first
	waiting    list.List         // of *Waiter that have no place, in order of arrival
	pending    int               // waiters in backendPool.logins
	warming    int               // connections being opened for nobody
	kept       int               // connections that sessions keep between their transactions
	blocked    uint64            // the last round of dispatch in which its first waiter could not be served
	refusal    *serverRefusal    // nil: the server is not known to refuse more connections
	last       *Request          // that somebody has made for one of them
	account    any               // that the last login has found; others are going out of use
	used       time.Time         // when it was last used
	unreplaced [loginReasons]int // connections that were closed and not replaced yet
}

// userPool returns the user pool of that key.
func (bp *backendPool) userPool(key User) *userPool {
	up := bp.users[key]
	if up == nil {
		up = &userPool{key: key, pool: bp, limit: limitOf(bp.parent.mu.cfg.Limits, key)}
		bp.users[key] = up
	}
	return up
}

// take takes out the idle connection for that request that was used last: the others may expire.
func (up *userPool) take(r *Request) *BackendConn { return up.remove(up.best(r)) }

// takeKnown is take unless that connection is suspect; then most often all others are, too.
func (up *userPool) takeKnown(r *Request) *BackendConn {
	i := up.best(r)
	if i >= 0 && up.pool.pendingCheck(up.idle[i]) != nil {
		return nil
	}
	return up.remove(i)
}

// takeExact takes out the idle connection of that id if it had that many uses.
func (up *userPool) takeExact(r *Request, id, uses uint64) *BackendConn {
	return up.remove(slices.IndexFunc(up.idle, func(c *BackendConn) bool { return c.ID == id && c.Uses == uses && r.takes(c) }))
}

// best returns the place of the idle connection for that request that was used last: before all others
// one with the settings of the session, then one that the client's own worker reads, since a session
// is served without contention where one worker has all of its connections. One with other
// settings of the account comes last of all. -1: there is none.
func (up *userPool) best(r *Request) int {
	best, most := -1, 0
	for i := len(up.idle) - 1; i >= 0; i-- {
		c := up.idle[i]
		if !r.takes(c) {
			continue
		}
		points := 1
		if c.Key == r.Key {
			points += 1 + 2*int(r.fit(c))
			if r.Worker == nil || c.sock.ServedBy(r.Worker) {
				points++
			}
		}
		if points == 3+2*int(session.FitBest) {
			return i
		}
		if points > most {
			best, most = i, points
		}
	}
	return best
}

// indexOf returns the place of an idle connection.
func (up *userPool) indexOf(c *BackendConn) int { return slices.Index(up.idle, c) }

// remove takes out an idle connection. It returns nil if the index is -1.
func (up *userPool) remove(i int) *BackendConn {
	if i < 0 {
		return nil
	}
	c := up.idle[i]
	up.idle = slices.Delete(up.idle, i, i+1)
	return c
}

// enterPlace takes a place for a connection of the user pool.
func (bp *backendPool) enterPlace(up *userPool) { bp.places(up, 1) }

func (bp *backendPool) leavePlace(up *userPool) { bp.places(up, -1) }

func (bp *backendPool) places(up *userPool, n int) {
	bp.open += n
	up.open += n
	if up.limit >= 0 {
		bp.byLimit[up.limit] += n
	}
}

// ceiling is what a connection of a user pool may wait for.
type ceiling int

const (
	boundNone ceiling = iota
	boundSize
	boundLimit
	boundBackend
	boundServer // what the server itself was found to allow
	boundConnects
)

// met returns the narrowest bound that does not allow n connections more; boundNone:
// all of them do.
func (bp *backendPool) met(up *userPool, n int) ceiling {
	p := bp.parent
	switch limit := bp.backend.MaxConnections; {
	case p.mu.cfg.Mode == Transaction && !up.key.Replication && up.open+n > p.mu.cfg.Size+min(up.kept, p.mu.cfg.Size):
		return boundSize
	case up.limit >= 0 && bp.byLimit[up.limit]+n > p.mu.cfg.Limits[up.limit].MaxConnections:
		return boundLimit
	case limit > 0 && bp.open+n > limit:
		return boundBackend
	case n > 0 && up.refuses(n):
		return boundServer
	}
	return boundNone
}

// SetKept notes whether a session keeps a lent connection between its transactions. Such a one
// serves nobody else, so that another may be opened for those who wait: as many as pool.size.
func (p *Pool) SetKept(lc *LeasedConn, kept bool) {
	c := lc.BackendConn
	p.locked(func() []*BackendConn {
		if c.kept == kept {
			return nil
		}
		c.kept = kept
		if !kept {
			c.userPool.kept--
			return nil
		}
		c.userPool.kept++
		return c.userPool.pool.dispatch()
	})
}

// describe names a bound in the words of the configuration.
func (bp *backendPool) describe(up *userPool, b ceiling) string {
	cfg := &bp.parent.mu.cfg
	switch b {
	case boundSize:
		return fmt.Sprintf("pool.size %d", cfg.Size)
	case boundLimit:
		e := &bp.parent.mu.cfg.Limits[up.limit]
		return fmt.Sprintf("limits.max_connections %d%s", e.MaxConnections, e.Scope())
	case boundBackend:
		return fmt.Sprintf("backends.max_connections %d", bp.backend.MaxConnections)
	case boundServer:
		return "what the server gives"
	case boundConnects:
		return fmt.Sprintf("pool.connects %d", cfg.Connects)
	case boundNone:
	}
	return "those who came before"
}

// room makes room for one connection of the user pool, by closing what has been idle for
// longest where a bound is met. The connections go to out.
func (bp *backendPool) room(up *userPool, out *[]*BackendConn) bool {
	for {
		b := bp.met(up, 1)
		switch b {
		case boundNone:
			return true
		case boundServer:
			return bp.roomOnServer(up)
		case boundSize, boundLimit, boundBackend, boundConnects:
		}
		c := bp.oldest(up, b)
		if c == nil {
			return false
		}
		bp.evict(c, out)
	}
}

// trim closes idle connections of the user pool, or of those that share a bound with it,
// where there are more than there may be.
func (bp *backendPool) trim(up *userPool, out *[]*BackendConn) {
	for {
		b := bp.met(up, 0)
		if b == boundNone {
			break
		}
		c := bp.oldest(up, b)
		if c == nil {
			break
		}
		bp.evict(c, out)
	}
	for len(up.idle) > bp.parent.mu.cfg.Size { // in session mode
		bp.evict(up.idle[0], out)
	}
}

// evict takes an idle connection out of the books.
func (bp *backendPool) evict(c *BackendConn, out *[]*BackendConn) {
	c.userPool.remove(c.userPool.indexOf(c))
	bp.drop(c)
	*out = append(*out, c)
}

// oldest returns the connection that has been idle for longest among those that count
// against that bound of the user pool, one that is going out of use first. It walks over the
// user pools, of which there are as many as users and databases in use.
func (bp *backendPool) oldest(up *userPool, b ceiling) *BackendConn {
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

// longestIdle returns the connection that has been idle for longest in the user pools that count, or nil.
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

// outdated returns an idle connection whose login has found something else than the last one has;
// nil: there is none.
func (up *userPool) outdated() *BackendConn {
	if i := slices.IndexFunc(up.idle, func(c *BackendConn) bool { return c.Account != up.account }); i >= 0 {
		return up.idle[i]
	}
	return nil
}

// Configure takes new bounds. What is too much and idle is closed now, what is lent
// when it comes back.
func (p *Pool) Configure(cfg Settings) {
	p.locked(func() (out []*BackendConn) {
		p.mu.cfg = cfg
		for _, bp := range p.mu.byName {
			bp.byLimit = make([]int, len(cfg.Limits))
			for _, up := range bp.users {
				if up.limit = limitOf(cfg.Limits, up.key); up.limit >= 0 {
					bp.byLimit[up.limit] += up.open
				}
			}
			out = append(out, bp.adjust()...)
		}
		return out
	})
}

// adjust makes a pool agree with bounds that have changed.
func (bp *backendPool) adjust() (out []*BackendConn) {
	for _, up := range bp.users {
		bp.trim(up, &out)
	}
	return append(out, bp.dispatch()...)
}
