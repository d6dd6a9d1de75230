package pool

import (
	"errors"
	"io"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// A server may give a user pool no further connection though pgproxy's own bounds allow one: its
// max_connections are taken, the role or the database has a CONNECTION LIMIT, a password was changed.
// That is a state of the user pool (serverRefusal), not an error of the client whose login was refused.
// In this state:
//
//  1. Clients wait for the connections that are there, in the order of arrival.
//  2. Where a slot is missing, the connection that has been idle for longest is closed, among those that
//     count against the same limit. The next login begins when the server has let go of it.
//  3. Without one a login is tried now and then, and when another connection to the server has ended.
//  4. Who has waited for pool.wait gets the server's error, if the pool has no connection at all.
//  5. A key that the server refuses is replaced when somebody logs in with the new password (Retry).
//
// What the server allows is learnt by this alone, so that each user pool finds out for itself. Other
// programs and other pgproxies may take and give slots at any time.

// limitScope says whose connections count against the limit for which a server has refused a login.
type limitScope uint8

const (
	limitNone     limitScope = iota // it was refused for something else: no slot is missing
	limitServer                     // max_connections
	limitDatabase                   // ALTER DATABASE ... CONNECTION LIMIT
	limitRole                       // ALTER ROLE ... CONNECTION LIMIT
)

// scopeOf returns the limit that a server names by the routine which raises the error (PostgreSQL,
// miscinit.c and postinit.c): the message is translated.
func scopeOf(code, routine string) limitScope {
	if code != pgerrcode.TooManyConnections {
		return limitNone
	}
	switch routine {
	case "InitializeSessionUserId":
		return limitRole
	case "CheckMyDatabase":
		return limitDatabase
	}
	return limitServer
}

// barsNewOnly reports that whoever is logged in goes on, while the role, the database or the password
// lets nobody in any more.
func barsNewOnly(err error) bool {
	if pgwire.RefusesPassword(err) {
		return true
	}
	refused, ok := errors.AsType[*pgwire.ServerError](err)
	if !ok {
		return false
	}
	switch refused.Code {
	case pgerrcode.InvalidAuthorizationSpecification:
		return true
	case pgerrcode.InsufficientPrivilege, pgerrcode.ObjectNotInPrerequisiteState:
		return refused.Routine() == "CheckMyDatabase" // else it is about a startup parameter
	}
	return false
}

// serverRefusal is the state of a user pool to which its server gives no further connection.
type serverRefusal struct {
	scope   limitScope
	err     error         // what the server has said last
	at      time.Time     // when it did
	most    int           // how many connections the user pool had then
	next    time.Time     // when a login beyond them may be tried
	pause   time.Duration // from one such login to the next; doubled by each refusal
	closing bool          // an idle connection is being closed to make room
}

const (
	// leastPause and mostPause bound serverRefusal.pause: each refusal is a line in the server's log.
	leastPause = 50 * time.Millisecond
	mostPause  = 5 * time.Second
	// exitTime is how long a server process takes at most to end, in general.
	exitTime = 20 * time.Millisecond
	// exitTimeout bounds the wait for the end of a server process.
	exitTimeout = 2 * time.Second
	// refusalAge is how long a refusal counts after which nobody has waited.
	refusalAge = time.Minute
)

// refused takes the error of a login, and reports whether its waiter is to wait for a connection again. A
// session that is starting has the newest key that there is.
func (bp *backendPool) refused(up *userPool, err error, starting bool) (again bool) {
	refused, _ := errors.AsType[*pgwire.ServerError](err)
	scope := limitNone
	if refused != nil {
		scope = scopeOf(refused.Code, refused.Routine())
	}
	if up.key.Replication || scope == limitNone && !barsNewOnly(err) {
		return false
	}
	if !bp.connected(up) {
		hope := bp.primary || bp.spare(up.key, scope) != nil // else reads go elsewhere
		if scope == limitNone {
			hope = bp.primary && !starting && pgwire.RefusesPassword(err) // somebody may log in with the new password
		}
		if !hope {
			up.refusal = nil
			return false
		}
	}
	now := time.Now()
	r := up.refusal
	if r == nil {
		r = &serverRefusal{pause: leastPause / 2}
		up.refusal = r
	}
	r.scope, r.err, r.at = scope, err, now
	r.pause = min(2*r.pause, mostPause, max(bp.parent.mu.cfg.Wait/4, leastPause))
	r.next = now.Add(r.pause)
	bp.unplace(up)
	bp.parent.wake.Set()
	return true
}

// unplace takes the places of those who wait for a login: the server would refuse them, too.
func (bp *backendPool) unplace(up *userPool) {
	for at := bp.logins.Front(); at != nil && up.pending > 0; {
		w := at.Value.(*Waiter)
		at = at.Next()
		if w.request.User == up.key {
			bp.dequeue(w)
			w.again = true
			bp.enqueue(w)
		}
	}
	up.refusal.most = up.open
}

// connected reports that a user pool has a connection that is logged in.
func (bp *backendPool) connected(up *userPool) bool {
	for c := range bp.conns {
		if c.userPool == up {
			return true
		}
	}
	return false
}

// accepted notes that a login has succeeded. The next one is tried at once.
func (up *userPool) accepted() {
	r := up.refusal
	switch {
	case r == nil:
	case up.waiting.Len() == 0:
		up.refusal = nil
	default:
		r.most, r.pause, r.next = max(r.most, up.open), leastPause, time.Now()
	}
}

// refuses reports that the server has given no more than that many connections.
func (up *userPool) refuses(n int) bool { return up.refusal != nil && up.open+n > up.refusal.most }

// roomOnServer reports that a login may be tried beyond what the server was found to allow. Else it has
// room made, where a connection is idle that counts against the same limit.
func (bp *backendPool) roomOnServer(up *userPool) bool {
	r, now := up.refusal, time.Now()
	if r.closing {
		return false
	}
	if !now.Before(r.next) {
		r.next = now.Add(r.pause)
		return true
	}
	if soon := bp.ended.Add(exitTime); now.Before(soon) { // its slot may be enough
		if soon.Before(r.next) {
			r.next = soon
			bp.parent.wake.Set()
		}
		return false
	}
	if c := bp.spare(up.key, r.scope); c != nil {
		r.closing = true
		bp.closeAndWait(c, func() { r.closing, r.next = false, time.Now() })
	}
	return false
}

// MakeRoom helps somebody whose login a server has refused with that SQLSTATE, in that routine, and who is
// not a client of the pool: it closes the connection that has been idle for longest among those that count
// against the same limit, and returns when the server has let go of it. false: there is none.
func (p *Pool) MakeRoom(backend string, of User, code, routine string) bool {
	var closed chan struct{}
	p.locked(func() []*BackendConn {
		scope, bp := scopeOf(code, routine), p.mu.byName[backend]
		if scope == limitNone || bp == nil || p.mu.shutdown {
			return nil
		}
		if c := bp.spare(of, scope); c != nil {
			closed = make(chan struct{})
			bp.closeAndWait(c, func() { close(closed) })
		}
		return nil
	})
	if closed == nil {
		return false
	}
	<-closed
	return true
}

// spare returns the connection that has been idle for longest among those that count against the same
// limit as that user's, or nil.
func (bp *backendPool) spare(of User, scope limitScope) *BackendConn {
	return bp.longestIdle(func(o *userPool) bool { return scope.covers(of, o.key) })
}

// covers reports that the connections of both count against the same limit.
func (s limitScope) covers(a, b User) bool {
	switch s {
	case limitServer:
		return true
	case limitDatabase:
		return a.Database == b.Database
	case limitRole:
		return a.Name == b.Name
	case limitNone:
	}
	return false
}

// closeAndWait closes an idle connection, which keeps its place until the server has let go of it. then is
// called with the lock held.
func (bp *backendPool) closeAndWait(c *BackendConn, then func()) {
	c.userPool.remove(c.userPool.indexOf(c))
	c.use = connCleaning
	p := bp.parent
	p.background.Go(func() {
		c.terminateAndWait()
		p.locked(func() []*BackendConn {
			bp.drop(c)
			then()
			return bp.dispatch()
		})
	})
}

// scarce reports that the server gives a connection like that one only in its place.
func (p *Pool) scarce(c *BackendConn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return c.userPool.refusal != nil
}

// terminateAndWait closes a connection that nobody else uses, and returns when its server process has
// given its slot back: the kernel ends the connection behind that (PostgreSQL, socket_close).
func (c *BackendConn) terminateAndWait() {
	_ = c.SetDeadline(time.Now().Add(exitTimeout))
	if _, err := c.Write(pgwire.AppendEmpty(nil, pgwire.Terminate)); err == nil {
		_, _ = io.Copy(io.Discard, c.Conn)
	}
	_ = c.Close()
}

// Retry has a login tried at once for those who wait as that user for the server to give a connection:
// there is another password.
func (p *Pool) Retry(user string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, bp := range p.mu.byName {
		for _, up := range bp.users {
			if r := up.refusal; r != nil && up.key.Name == user {
				r.next = time.Now()
				p.wake.Set()
			}
		}
	}
}

// freed has a login tried soon for those who wait on this backend for the server to give a connection:
// one has ended.
func (bp *backendPool) freed(of *userPool) {
	bp.ended = time.Now()
	for _, up := range bp.queues {
		r := up.refusal
		if r == nil || r.closing || r.scope == limitNone && up != of {
			continue
		}
		if soon := bp.ended.Add(exitTime); soon.Before(r.next) {
			r.pause, r.next = leastPause, soon
			bp.parent.wake.Set()
		}
	}
}

// nextTry is when a login is to be tried for somebody who waits on this backend. It is zero if nobody does.
func (bp *backendPool) nextTry() (next time.Time) {
	for _, up := range bp.queues {
		if r := up.refusal; r != nil && !r.closing && bp.met(up, 1) == boundServer && (next.IsZero() || r.next.Before(next)) {
			next = r.next
		}
	}
	return next
}
