package proxy

import (
	"time"

	"github.com/pgproxy/pgproxy/proxy/core"
)

// A server in a smart shutdown refuses logins and waits for its sessions. They leave it much as in a switchover:
//
//  1. No new work starts there, and a session releases its connection as soon as it has no transaction or state in it.
//  2. After hold.drain, a connection is closed unless it is running a statement. Closing would not stop that statement.
//  3. After hold.timeout, every connection is closed.

// leaveStoppingServer applies these rules once, and reports whether no session has a connection to the server any more.
func (u *Upstream) leaveStoppingServer(backend string, since time.Time) (left bool) {
	left = true
	for _, s := range u.all() {
		s.locked(func() {
			for slot := core.Primary; slot <= core.Standby; slot++ {
				// A newer connection shows that the server has been started again.
				if sv := s.mu.servers[slot]; sv != nil && sv.serverConn.Backend == backend && sv.serverConn.Created.Before(since) && !s.over() {
					s.leaveStopping(sv, time.Since(since))
					left = left && s.mu.servers[slot] == nil
				}
			}
		})
	}
	return left
}

// leaveStopping applies the rules to a connection whose server has been stopping for the given time. s.mu must be held.
func (s *clientSession) leaveStopping(sv *attachedConn, stopping time.Duration) {
	hold := s.upstream.cfg.Load().Hold
	runs := s.mu.core.Busy() == sv.slot
	switch {
	case stopping >= hold.Drain && (!runs || stopping >= hold.Timeout):
		s.serverLost(sv.slot, sv)
	case sv.slot == core.Standby:
		s.mu.core.ReleaseStandby()
	default:
		sv.stopping = true
		s.blockPrimary(true)
	}
	s.noteProgress()
	s.flush()
}
