package proxy

import (
	"context"

	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// While the primary's term is suspended, its sockets pass no data (rule S1 in docs/dev/safety.md). A session notices that
// when it next uses its connection, and then waits for the term to resume or end:
//
//  1. With nothing in progress on the primary, the session queues new work for it as during a pause, but keeps its
//     connection. Reads on standbys continue.
//  2. Otherwise the client's input stays outside the core, so that an unsent statement never has an unknown outcome.
//     After hold.timeout, the connection is closed.
//  3. Both waits are queues for the rules of session_departure.go.

// suspension is the state for these rules. The session's lock guards it.
type suspension struct {
	active bool // true while a goroutine waits for the term
	input  bool // true from holding input back for a lease until the core has got that input
}

// suspend starts to wait for the term of the primary's socket k. s.mu must be held.
func (s *clientSession) suspend(k *socket) {
	if k.suspended = false; s.mu.suspension.active || s.over() {
		return
	}
	s.mu.suspension.active = true
	// The queued statements of rule 1 have their own timer.
	ctx, cancel := context.WithTimeout(s.context(), max(s.upstream.cfg.Load().Hold.Timeout, minSweep))
	term := k.term.Load()
	s.spawn(func() {
		defer cancel()
		term.Await(ctx)
		s.locked(func() { s.resume(ctx.Err() != nil) })
	})
}

// resume ends the wait that suspend has started. late is true after hold.timeout. s.mu must be held.
func (s *clientSession) resume(late bool) {
	if s.over() {
		return
	}
	if s.holdsInput() {
		s.noteQueued()
	}
	s.mu.suspension.active = false
	if sv := s.mu.servers[core.Primary]; sv != nil && late && s.mu.core.ClientOnPrimary() && !sv.sock.leaseValid() {
		s.serverLost(core.Primary, sv)
	}
	s.enforceLease()
	s.noteProgress()
	s.flush() // closes the core if the client has left
	if sv := s.mu.servers[core.Primary]; sv != nil && !s.mu.core.Closed() {
		if sv.state == writeBlocked {
			s.send(&sv.outbound, [][]byte{sv.queue})
		}
		sv.sock.conn.Again()
		sv.sock.conn.Resume()
	}
}

// checkTerm drops the connection to the primary if its term is over, and waits if it is suspended. s.mu must be held.
func (s *clientSession) checkTerm(sv *attachedConn) {
	switch sv.sock.term.Load().Status() {
	case pool.TermValid:
	case pool.TermSuspended:
		s.suspend(sv.sock)
	case pool.TermOver:
		s.serverLost(core.Primary, sv)
	}
}

// suspendsOutput reports whether a suspension holds back output that the core has already produced for the primary.
// s.mu must be held.
func (s *clientSession) suspendsOutput() bool {
	sv := s.mu.servers[core.Primary]
	return s.mu.suspension.active && sv != nil && sv.toPrimary() && sv.state == writeBlocked
}

// blockPrimary tells the core whether new work may start on the primary. blocked is true during a pause or a
// switchover. s.mu must be held.
func (s *clientSession) blockPrimary(blocked bool) {
	sv := s.mu.servers[core.Primary]
	blocked = blocked || sv != nil && sv.stopping
	s.mu.draining = blocked || s.mu.suspension.active && sv != nil && sv.toPrimary()
	if s.mu.draining && !blocked {
		s.mu.core.Suspend()
	} else {
		s.mu.core.SetDraining(blocked)
	}
}
