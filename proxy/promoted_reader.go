package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/proxy/session"
)

// A promotion ends no session in PostgreSQL. A read-only session that needs its connection, for an open transaction or for
// state such as a cursor, therefore keeps it when its standby becomes the primary:
//
//  1. The connection joins the primary's term. From then on it is used only under the lease (S1), and a pause or a
//     switchover treats it like any other connection to the primary.
//  2. A member learns of the new primary a moment before it gets the lease. Until then the session takes nothing from its
//     client. If there is no lease within hold.timeout, the connection is closed.
//
// The pool has retired the connection at the promotion, so no other session gets it afterwards.

// toPrimary reports whether the connection belongs to a term of the primary.
func (sv *attachedConn) toPrimary() bool { return sv.sock.term.Load() != nil }

// keepPromoted applies both rules to a connection whose server the state names as the primary. The lock is held.
func (s *clientSession) keepPromoted(sv *attachedConn) {
	b := s.shared.cluster.State().Backend(sv.serverConn.Backend)
	if b == nil {
		return // it was removed just now, and the pool closes the connection
	}
	term, err := s.shared.pools.Term(*b)
	switch {
	case err == nil && term != nil:
		sv.awaitsLease, s.client.lastServer.standby = false, false
		if !sv.sock.joinTerm(term) {
			s.serverLost(session.Primary, sv)
		}
	case !sv.awaitsLease && !s.over():
		sv.awaitsLease = true
		ctx := s.context()
		s.spawn(func() { s.awaitLease(ctx) })
	}
}

// awaitsLease reports whether rule 2 holds the client's input back. The lock is held.
func (s *clientSession) awaitsLease() bool {
	sv := s.mu.servers[session.Primary]
	return sv != nil && sv.awaitsLease
}

// awaitLease has the session try again whenever the lease or the state changes, until it no longer waits.
func (s *clientSession) awaitLease(ctx context.Context) {
	timeout := time.NewTimer(s.shared.cfg.Load().Hold.Timeout)
	defer timeout.Stop()
	for {
		leased, changed := s.shared.lease.Changed(), s.shared.cluster.Changed()
		s.recheck()
		var waits bool
		s.locked(func() { waits = s.awaitsLease() })
		if !waits {
			return
		}
		select {
		case <-leased:
		case <-changed:
		case <-ctx.Done():
			return
		case <-timeout.C:
			s.update(func() {
				if s.awaitsLease() {
					s.serverLost(session.Primary, s.mu.servers[session.Primary])
				}
			})
			return
		}
	}
}
