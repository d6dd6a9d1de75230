package pool

import (
	"errors"
	"io"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// A server may refuse a new connection even though pgproxy's own limits allow it. For example,
// max_connections is exhausted, the role or database has a CONNECTION LIMIT, or a password has changed. The
// pool treats this as a state of the user pool (serverRefusal) and not as an error of the client whose login
// was refused. In this state:
//
//  1. Clients wait for the existing connections, in order of arrival.
//  2. If the server is out of slots, the pool closes the longest-idle connection that counts against the same
//     limit. The next login starts when the server has freed that slot.
//  3. If there is no such connection, a login is retried periodically, and whenever another connection to the
//     server is closed.
//  4. A client that is still blocked by the refusal after pool.wait receives the server's error.
//  5. Credentials that the server rejects are replaced when a client logs in with the new password (see
//     Retry).
//
// Refusals are the pool's only source of these limits, so each user pool discovers them separately. Other
// programs and other pgproxy processes may occupy and free slots at any time. ceiling.go spares the other user
// pools a refusal because of max_connections.

// limitScope identifies the server limit that caused a login to be refused.
type limitScope uint8

const (
	limitNone     limitScope = iota // the login was refused for a reason other than a connection limit
	limitServer                     // the server's max_connections
	limitDatabase                   // ALTER DATABASE ... CONNECTION LIMIT
	limitRole                       // ALTER ROLE ... CONNECTION LIMIT
)

// scopeOf determines from an error's SQLSTATE and routine field which limit was reached (see miscinit.c and
// postinit.c in PostgreSQL). The message cannot be used, because it may be translated.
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

// blocksOnlyNewLogins reports whether err means that the role, database or password no longer permits logins,
// while existing connections keep working.
func blocksOnlyNewLogins(err error) bool {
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
		// From any other routine, these SQLSTATEs mean that a startup parameter was rejected.
		return refused.Routine() == "CheckMyDatabase"
	}
	return false
}

// serverRefusal is the state of a user pool whose server refuses further connections.
type serverRefusal struct {
	scope   limitScope
	err     error         // the server's most recent error
	at      time.Time     // when err was received
	allowed int           // number of connections that the server is known to allow this user pool
	next    time.Time     // earliest time to try opening one more connection
	pause   time.Duration // interval between login attempts; doubles with each refusal
	closing bool          // true while an idle connection is being closed to free a slot
}

const (
	// minLoginPause and maxLoginPause are the range of serverRefusal.pause. Attempts are paced because each
	// refusal writes a line to the server log.
	minLoginPause = 50 * time.Millisecond
	maxLoginPause = 5 * time.Second
	// exitTime is the time within which a server process normally exits.
	exitTime = 20 * time.Millisecond
	// exitTimeout limits the wait for a server process to exit.
	exitTimeout = 2 * time.Second
	// refusalAge is the time after which a refusal is forgotten unless it has been repeated.
	refusalAge = time.Minute
)

// handleRefusal processes the error of a failed server login and reports whether the request should go back
// to waiting. It should not if it is for a replication connection, or if up has no established connection and
// waiting is unlikely to help.
//
// starting is true if the client itself is still logging in. Such a client has just supplied its password, so
// there is no point in waiting for a newer one.
func (bp *backendPool) handleRefusal(up *userPool, err error, starting bool) (again bool) {
	refused, _ := errors.AsType[*pgwire.ServerError](err)
	scope := limitNone
	if refused != nil {
		scope = scopeOf(refused.Code, refused.Routine())
	}
	if scope == limitServer && !up.key.Replication { // replication has its own slots
		bp.noteServerFull()
	}
	if up.key.Replication || scope == limitNone && !blocksOnlyNewLogins(err) {
		return false
	}
	if !bp.connected(up) {
		// On a standby, wait only if closing an idle connection can free a slot, because the read can run on
		// another server instead.
		worthWaiting := bp.primary || bp.evictionCandidate(up.key, scope) != nil
		if scope == limitNone {
			// If the password was rejected, waiting may help, because another client may log in with the new
			// one.
			worthWaiting = bp.primary && !starting && pgwire.RefusesPassword(err)
		}
		if !worthWaiting {
			up.refusal = nil
			return false
		}
	}
	now := time.Now()
	r := up.refusal
	if r == nil {
		r = &serverRefusal{pause: minLoginPause / 2}
		up.refusal = r
	}
	r.scope, r.err, r.at = scope, err, now
	r.pause = min(2*r.pause, maxLoginPause, max(bp.parent.mu.cfg.Wait/4, minLoginPause))
	r.next = now.Add(r.pause)
	bp.cancelReservations(up)
	bp.parent.wake.Set()
	return true
}

// cancelReservations moves the pending logins of up back to its queue, because the server would refuse them
// too.
func (bp *backendPool) cancelReservations(up *userPool) {
	for at := bp.logins.Front(); at != nil && up.pending > 0; {
		w := at.Value.(*Waiter)
		at = at.Next()
		if w.request.User == up.key {
			bp.dequeue(w)
			w.requeued = true
			bp.enqueue(w)
		}
	}
	up.refusal.allowed = up.reserved
}

// connected reports whether up has at least one established connection.
func (bp *backendPool) connected(up *userPool) bool {
	for c := range bp.conns {
		if c.userPool == up {
			return true
		}
	}
	return false
}

// noteLoginSuccess records that the server has accepted a login. If the server had been refusing logins and
// requests are still waiting, the next login may be attempted immediately. If none are waiting, the refusal
// is forgotten.
func (up *userPool) noteLoginSuccess() {
	r := up.refusal
	switch {
	case r == nil:
	case up.waiting.Len() == 0:
		up.refusal = nil
	default:
		r.allowed, r.pause, r.next = max(r.allowed, up.reserved), minLoginPause, time.Now()
	}
}

// exceedsServerLimit reports whether n more connections would exceed the number that the server is known to
// allow.
func (up *userPool) exceedsServerLimit(n int) bool {
	return up.refusal != nil && up.reserved+n > up.refusal.allowed
}

// mayExceedServerLimit reports whether it is time to try another login although the server has refused the
// last one. If it is not, the function may start closing an idle connection that counts against the same
// server limit, to make room.
func (bp *backendPool) mayExceedServerLimit(up *userPool) bool {
	r, now := up.refusal, time.Now()
	if r.closing {
		return false
	}
	if !now.Before(r.next) {
		r.next = now.Add(r.pause)
		return true
	}
	// If a connection was just closed, retry as soon as its server process has exited, instead of closing
	// another one.
	if soon := bp.lastClosed.Add(exitTime); now.Before(soon) {
		if soon.Before(r.next) {
			r.next = soon
			bp.parent.wake.Set()
		}
		return false
	}
	if c := bp.evictionCandidate(up.key, r.scope); c != nil {
		r.closing = true
		bp.closeAndWait(c, func() { r.closing, r.next = false, time.Now() })
	}
	return false
}

// MakeRoom helps a login outside the pool that the server refused because of a connection limit. code and
// routine are the fields of the server's error. MakeRoom closes the longest-idle connection that counts
// against the same limit, and waits until the server has freed its slot. It returns false if there is no such
// connection.
func (p *Pool) MakeRoom(backend string, of User, code, routine string) bool {
	var closed chan struct{}
	p.locked(func() []*BackendConn {
		scope, bp := scopeOf(code, routine), p.mu.byName[backend]
		if scope == limitNone || bp == nil || p.mu.shutdown {
			return nil
		}
		if c := bp.evictionCandidate(of, scope); c != nil {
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

// evictionCandidate returns the longest-idle connection that counts against the same server limit as the
// given user, or nil.
func (bp *backendPool) evictionCandidate(of User, scope limitScope) *BackendConn {
	return bp.longestIdle(func(o *userPool) bool { return scope.covers(of, o.key) })
}

// covers reports whether the connections of a and b count against the same limit of scope s.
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

// closeAndWait closes the idle connection c in the background. c counts against the pool's limits until its
// server process has exited. The callback then runs with Pool.mu held.
func (bp *backendPool) closeAndWait(c *BackendConn, then func()) {
	c.userPool.remove(c.userPool.indexOf(c))
	c.status = connCleaning
	p := bp.parent
	p.background.Go(func() {
		c.terminateAndWait()
		p.locked(func() []*BackendConn {
			bp.forget(c)
			then()
			return bp.dispatch()
		})
	})
}

// atServerLimit reports whether the server is refusing further connections for the user pool of c, so that c
// must be closed before it can be replaced.
func (p *Pool) atServerLimit(c *BackendConn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return c.userPool.refusal != nil
}

// terminateAndWait closes c and waits until its server process has freed its slot. The server's socket closes
// only when the process exits (see socket_close in PostgreSQL), so EOF implies a free slot. No other
// goroutine may be using c.
func (c *BackendConn) terminateAndWait() {
	_ = c.SetDeadline(time.Now().Add(exitTimeout))
	if _, err := c.Write(pgwire.AppendEmpty(nil, pgwire.Terminate)); err == nil {
		_, _ = io.Copy(io.Discard, c.Conn)
	}
	_ = c.Close()
}

// Retry triggers an immediate login attempt for the waiters of user whose logins the server has refused. Call
// it when a new password becomes known.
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

// noteSlotFreed records that a connection was closed. The server may now accept a login that it refused
// before, so the next attempt is moved forward for the waiters that may benefit.
func (bp *backendPool) noteSlotFreed(of *userPool) {
	bp.lastClosed = time.Now()
	for _, up := range bp.queues {
		r := up.refusal
		if r == nil || r.closing || r.scope == limitNone && up != of {
			continue
		}
		if soon := bp.lastClosed.Add(exitTime); soon.Before(r.next) {
			r.pause, r.next = minLoginPause, soon
			bp.parent.wake.Set()
		}
	}
}

// nextTry returns the time of the next login attempt for waiters that are blocked by a server refusal, or
// zero if there are none.
func (bp *backendPool) nextTry() (next time.Time) {
	for _, up := range bp.queues {
		if r := up.refusal; r != nil && !r.closing && bp.exceededBound(up, 1) == boundServer && (next.IsZero() || r.next.Before(next)) {
			next = r.next
		}
	}
	return next
}
