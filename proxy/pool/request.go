package pool

import (
	"time"

	"github.com/pgproxy/pgproxy/proxy/core"
)

// Request describes the server connection that a client needs. It is immutable, so the pool can keep the last
// one for each database and user.
type Request struct {
	*Requester
	wants    core.Wants // the session's requirements on the state left in the connection
	hasWants bool       // if false, wants is unset and any leftover state is acceptable
	urgent   bool       // see urgent.go
}

// Requester identifies the client for which connections are requested. It is immutable.
type Requester struct {
	User User
	Key  Key
	// Basis is like Key, but leaves out the settings from ALTER ROLE and ALTER DATABASE.
	Basis Key
	// Since is when the settings from ALTER ROLE and ALTER DATABASE were looked up for this client.
	Since time.Time
	// Worker identifies the event loop that reads the client's connections. The pool prefers server
	// connections that the same loop already reads. If Worker is nil, there is no preference.
	Worker any
	Shard  int // selects the counters that Deps.WaitedIn updates
	Login  any // login data for Deps.Connect; opaque to the pool
}

// Key identifies interchangeable connections to one backend. It covers the database and role as the server
// knows them, whether the socket is blocking, all startup parameters, and the server-side settings of the
// role and database. The requester builds the key, and the pool only compares it. A connection with an empty
// key is never reused.
type Key string

// NewRequest returns a request that accepts any state that other sessions have left in a connection.
func NewRequest(by Requester) *Request { return &Request{Requester: &by} }

// LookingFor returns a request for the same client that accepts only connections whose leftover session state
// satisfies w. It does not modify r.
func (r *Request) LookingFor(w core.Wants) *Request {
	if r.hasWants && r.wants == w {
		return r
	}
	return &Request{Requester: r.Requester, wants: w, hasWants: true}
}

// OnWorker returns r with another Requester.Worker and Requester.Shard. It does not modify r.
func (r *Request) OnWorker(worker any, shard int) *Request {
	by, moved := *r.Requester, *r
	by.Worker, by.Shard, moved.Requester = worker, shard, &by
	return &moved
}

// accepts reports whether c can serve r. The session state left in c must suit the session, and the keys must
// match.
//
// As an exception, the settings from ALTER ROLE and ALTER DATABASE may differ if c was opened after they were
// looked up for the client. A new login would not get the client's values either, so they must be applied
// with SET.
func (r *Request) accepts(c *BackendConn) bool {
	return (c.Key == r.Key || c.Basis == r.Basis && c.Created.After(r.Since)) && r.fit(c) != core.FitNone
}

// fit rates how well the state left in the idle connection c suits the session.
func (r *Request) fit(c *BackendConn) core.Fit {
	if !r.hasWants {
		return core.FitBest
	}
	return r.wants.Fit(c.State)
}

// Renew replaces the request old with now wherever the pool has saved old. The pool saves the last request of
// each database and user in order to open connections for pool.min.
func (p *Pool) Renew(old, now *Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, bp := range p.mu.byName {
		if up := bp.users[old.User]; up != nil && up.lastRequest == old {
			up.lastRequest = now
		}
	}
}
