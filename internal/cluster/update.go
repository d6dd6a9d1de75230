package cluster

import (
	"errors"
	"time"
)

// Update describes a running server whose program has been replaced on disk. At most one of Off, Installing, Fault and
// Ready is set. If none is, the agent has yet to check the new program.
type Update struct {
	For        time.Duration `json:"for,omitempty"`        // time since the agent noticed the update
	Off        bool          `json:"off,omitempty"`        // failover.restart_after_update is false on the host
	Installing bool          `json:"installing,omitempty"` // a package manager is running
	Fault      string        `json:"fault,omitempty"`      // why the server would not start again
	Ready      bool          `json:"ready,omitempty"`
}

// AfterUpdate reports whether the leader has begun the run after a minor update. r may be nil.
func (r *Restart) AfterUpdate() bool { return r != nil && r.Updated != "" }

// restartAfterUpdate records that the leader restarts c.Backend. One command records the attempt and begins it, so a
// new leader neither repeats nor skips it.
func (e *edit) restartAfterUpdate(c Command) error {
	if e.Restart != nil && e.Restart.Standby != "" {
		return errors.New(e.Restart.Standby + " is being restarted")
	}
	id := e.Epoch + 1
	if !e.Restart.AfterUpdate() {
		e.addEvent(Event{Kind: EventRestartBegins, Cause: c.Cause})
	}
	e.Restart = &Restart{ID: id, Since: e.at, Updated: c.Backend}
	return nil
}

// Outdated returns the reports on the servers that run a replaced program and that pgproxy could restart.
func (all Reports) Outdated(s *State) (servers []*Local) {
	for i := range s.Backends {
		b := &s.Backends[i]
		l := all.agent(b)
		if l == nil || l.Update == nil {
			continue
		}
		isPrimary := l.Server == ServerPrimary && b.Name == s.Primary
		isRestartableStandby := l.Server == ServerStandby && s.restartableStandby(b) && !l.Replaying
		if isPrimary || isRestartableStandby {
			servers = append(servers, l)
		}
	}
	return servers
}

// UpdateTookEffect reports whether the server in Restart.Updated works with its new program, or an operator has taken it
// out of the cluster. A delayed standby streams only after it has replayed its own WAL, so it only has to run.
func (all Reports) UpdateTookEffect(s *State) bool {
	b := s.Backend(s.Restart.Updated)
	if b == nil || b.Status == StatusDetached || s.Passive(b.Name) {
		return true
	}
	l := all.agent(b)
	runsNewProgram := l.ServerIs(ServerPrimary, ServerStandby) && l.Update == nil
	if !runsNewProgram {
		return false
	}
	return b.Status == StatusUp || l.Delayed
}
