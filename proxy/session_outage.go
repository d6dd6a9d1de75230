package proxy

import (
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
)

// internal/upstream/outage.go has the rules for reads while the primary is absent.

// PrimaryAbsent implements core.Env.
func (e *sessionEnv) PrimaryAbsent() bool { return e.cluster.Availability() == upstream.PrimaryAbsent }

// Readers implements core.Env.
func (e *sessionEnv) Readers() (names []string) {
	for _, b := range e.cluster.State().Backends {
		if e.takesReads(b.Name) {
			names = append(names, b.Name)
		}
	}
	return names
}

// rerouteQueuedReads ends the wait for the primary of each read that a standby can serve now.
func (u *Upstream) rerouteQueuedReads() {
	for _, s := range u.all() {
		if s.state.Load() != stateQueued {
			continue
		}
		s.locked(func() {
			defer s.env.setTime(0)
			waits := s.mu.attaching == core.Primary && s.mu.attachStopped == nil && !s.over()
			if waits && s.mu.core.RerouteToStandby() {
				s.stopAttach(errRerouted)
			}
		})
	}
}
