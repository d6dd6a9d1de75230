package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/proxy/core"
)

// In PostgreSQL, sessions on a standby survive its promotion. A read-only session that needs its connection,
// for an open transaction or for state such as a cursor, therefore keeps it when its standby becomes the
// primary:
//
//  1. The connection joins the primary's term (pool.PrimaryTerm). From then on it is used only under the
//     lease (rule S1 in docs/dev/safety.md), and a pause or a switchover treats it like any other connection to
//     the primary.
//  2. A member learns of the new primary shortly before it gets the lease. Until then the session holds back
//     its client's input. If no lease arrives within hold.timeout, the connection is closed.
//
// The pool retires the connection at the promotion, so no other session acquires it afterwards.

// toPrimary reports whether this is a connection to the primary, that is, whether it belongs to a
// pool.PrimaryTerm.
func (sv *attachedConn) toPrimary() bool { return sv.sock.term.Load() != nil }

// keepPromoted keeps a connection whose standby has become the primary. It adds the connection to the
// primary's term, or starts waiting for the lease if this member has none yet. s.mu must be held.
func (s *clientSession) keepPromoted(sv *attachedConn) {
	b := s.cluster.State().Backend(sv.serverConn.Backend)
	if b == nil {
		return // the backend was just removed, and the pool will close the connection
	}
	term, err := s.cluster.Pools.Term(*b)
	switch {
	case err == nil && term != nil:
		sv.awaitsLease, s.client.lastServer.standby = false, false
		if !sv.sock.joinTerm(term) {
			s.serverLost(core.Primary, sv)
		}
	case !sv.awaitsLease && !s.over():
		sv.awaitsLease = true
		ctx := s.context()
		s.spawn(func() { s.awaitLease(ctx) })
	}
}

// awaitsLease reports whether the client's input is held back until this member gets the lease on the
// session's promoted standby, or gets it back after a suspension. s.mu must be held.
func (s *clientSession) awaitsLease() bool {
	sv := s.mu.servers[core.Primary]
	return sv != nil && (sv.awaitsLease || s.mu.suspension.active && sv.toPrimary() && s.mu.core.ClientOnPrimary())
}

// awaitLease rechecks the session whenever the lease or the cluster state changes, until the session stops
// waiting for the lease. After hold.timeout it closes the server connection.
func (s *clientSession) awaitLease(ctx context.Context) {
	timeout := time.NewTimer(s.upstream.cfg.Load().Hold.Timeout)
	defer timeout.Stop()
	for {
		leased, changed := s.cluster.Lease.Changed(), s.cluster.Changed()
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
					s.serverLost(core.Primary, s.mu.servers[core.Primary])
				}
			})
			return
		}
	}
}
