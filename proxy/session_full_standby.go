package proxy

import (
	"fmt"
	"slices"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

var errStandbyFull = fmt.Errorf("%w: %w", errRerouted, departure.ErrOtherServer)

// leaveFullStandby ends the session's wait for a full standby if another server may run the read and has room. It
// reports whether it did. s.mu must be held.
func (s *clientSession) leaveFullStandby(vacancies pool.Vacancies) bool {
	awaitsStandby := s.mu.attaching == core.Standby || s.mu.attaching == core.Primary && s.client.readOnly
	if !awaitsStandby || s.over() || !s.mu.departure.queued || s.mu.attachStopped != nil {
		return false
	}
	defer s.env.setTime(0)
	return s.redirectRead(vacancies) && s.stopAttach(errStandbyFull)
}

// redirectRead directs the waiting read to an eligible server among the vacancies. It returns false if there is none.
// s.mu must be held.
func (s *clientSession) redirectRead(vacancies pool.Vacancies) bool {
	e, r := s.env, s.cluster.Routing.Load()
	full := s.mu.core.Requests().Conn.Standby
	if s.client.readOnly {
		full = e.readBackend
	}
	if r == nil || !vacancies.HasQueue(full, s.client.request().User) {
		return false
	}
	if s.client.readOnly {
		name, ok := s.claimRoom(s.readOnlyStandbys(r), vacancies)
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
		if name, ok = s.claimRoom(eligible, vacancies); ok && e.readBackend == full {
			e.setReadBackend(r, name)
		}
		return name, ok
	})
}

// claimRoom claims a vacancy on the first of the servers that takes reads and has one, and returns its name. The name of
// the primary is "". s.mu must be held.
func (s *clientSession) claimRoom(servers []lb.Candidate, vacancies pool.Vacancies) (name string, ok bool) {
	i := slices.IndexFunc(servers, func(c lb.Candidate) bool {
		avoided := c.Name == s.env.avoided && s.env.time() < s.env.avoidedUntil
		return c.Weight > 0 && !avoided && vacancies.Claim(c.Name, s.client.request().User)
	})
	if i < 0 || servers[i].Primary {
		return "", i >= 0
	}
	return servers[i].Name, true
}

// hasWaitedLong reports whether the session has waited fullStandbyWait for a server connection at the monotonic time
// now. It needs no lock.
func (s *clientSession) hasWaitedLong(now int64) bool {
	since := s.io.waitsSince.Load()
	return since != 0 && now-since >= int64(fullStandbyWait)
}
