package proxy

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// fullStandbyWait is how long a read waits in the queue of a standby before it looks for a server with room, and how
// often it looks again. Shorter waits are normal in a busy pool, and must not override the weights.
const fullStandbyWait = 100 * time.Millisecond

var errStandbyFull = fmt.Errorf("%w: %w", errRerouted, departure.ErrOtherServer)

// watchStandbyQueue schedules leaveFullStandby if the session may be waiting for a connection to a standby. One timer
// serves all waits that begin while it runs. s.mu must be held.
func (s *clientSession) watchStandbyQueue(after time.Duration) {
	if s.mu.standbyTimerRunning || !s.awaitsStandby() {
		return
	}
	s.mu.standbyTimerRunning = true
	time.AfterFunc(after, func() { s.locked(s.checkStandbyQueue) })
}

func (s *clientSession) awaitsStandby() bool {
	return !s.over() && (s.mu.attaching == session.Standby || s.mu.attaching == session.Primary && s.client.readOnly)
}

// checkStandbyQueue runs when the timer of watchStandbyQueue has expired. s.mu must be held.
func (s *clientSession) checkStandbyQueue() {
	s.mu.standbyTimerRunning = false
	left := fullStandbyWait - time.Duration(monotonic.Now()-s.io.waitsSince.Load())
	if left <= 0 {
		left = fullStandbyWait
		if s.awaitsStandby() && s.mu.departure.queued && s.mu.attachStopped == nil && s.leaveFullStandby() {
			s.stopAttach(errStandbyFull)
		}
		s.env.setTime(0)
	}
	s.watchStandbyQueue(left)
}

// leaveFullStandby directs the waiting read to another server that may run it and has room. It returns false if there
// is none. s.mu must be held.
func (s *clientSession) leaveFullStandby() bool {
	e, r := s.env, s.cluster.Routing.Load()
	full := s.mu.core.Requests().Conn.Standby
	if s.client.readOnly {
		full = e.readBackend
	}
	if r == nil || full == "" || !s.cluster.Pools.HasQueue(full, s.client.request()) {
		return false
	}
	if s.client.readOnly {
		name, ok := s.serverWithRoom(s.readOnlyStandbys(r))
		if ok {
			e.readBackend = name
		}
		return ok
	}
	return s.mu.core.RedirectRead(func(hint lb.Target) (name string, ok bool) {
		if e.redirectTarget == full {
			return "", false
		}
		eligible := r.All
		if hint == lb.ToStandby || e.redirectTarget != "" || s.cluster.Availability() != upstream.PrimaryOpen {
			eligible = r.Standbys
		}
		if name, ok = s.serverWithRoom(eligible); ok && e.readBackend == full {
			e.setReadBackend(r, name)
		}
		return name, ok
	})
}

// serverWithRoom returns the first of the servers that takes reads and has room for the session. The name of the
// primary is "". s.mu must be held.
func (s *clientSession) serverWithRoom(servers []lb.Candidate) (name string, ok bool) {
	i := slices.IndexFunc(servers, func(c lb.Candidate) bool {
		avoided := c.Name == s.env.avoided && s.env.time() < s.env.avoidedUntil
		return c.Weight > 0 && !avoided && s.cluster.Pools.HasRoom(c.Name, s.client.request())
	})
	if i < 0 || servers[i].Primary {
		return "", i >= 0
	}
	return servers[i].Name, true
}
