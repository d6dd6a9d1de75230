package cluster

import (
	"cmp"
	"errors"
	"slices"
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

// UpdatePlan is the next step after a minor update. It is zero if no server is outdated, or during a brief wait.
type UpdatePlan struct {
	Next string // the server to restart now
	// Obstacle says what keeps the leader from restarting a server. It consists of fixed phrases and names, so it is public.
	Obstacle string
	Detail   string // the error behind Obstacle; only for operators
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

// PlanUpdate chooses the next server to restart after a minor update. A host without a report delays nothing.
//
// An outdated standby may be unable to load the library with which it reconnects. The standbys that do not stream
// therefore come first, and the primary waits for all outdated standbys.
func (all Reports) PlanUpdate(s *State, now time.Time) (plan UpdatePlan) {
	servers := all.Outdated(s)
	if len(servers) == 0 || s.Operation != nil || s.RestartingStandby() {
		return plan
	}
	if r := s.Restart; r.AfterUpdate() && !all.UpdateTookEffect(s) && !all.updateInterrupted(s) {
		return UpdatePlan{Obstacle: "the restart of " + r.Updated + " has failed", Detail: r.Failed}
	}
	if why := cmp.Or(s.updateForbidden(now), all.updateUnsafe(s)); why != "" {
		return UpdatePlan{Obstacle: why}
	}
	if i := slices.IndexFunc(servers, func(l *Local) bool { return l.Update.Fault != "" }); i >= 0 {
		return UpdatePlan{Obstacle: servers[i].Backend + " would not start again", Detail: servers[i].Update.Fault}
	}
	if len(servers) > 1 {
		servers = slices.DeleteFunc(servers, func(l *Local) bool { return l.Backend == s.Primary })
	}
	for _, l := range servers {
		switch u := l.Update; {
		case u.Off:
			plan.Obstacle = "failover.restart_after_update is false on " + l.Backend
		case u.Installing:
			plan.Obstacle = "a package manager is still running on " + l.Backend
		case !u.Ready:
			return UpdatePlan{}
		case plan.Next == "" || l.Streamed == 0:
			plan.Next = l.Backend
		}
	}
	if plan.Next != "" {
		plan.Obstacle = ""
	}
	return plan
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

// updateInterrupted reports whether the loss of the primary has kept the server in Restart.Updated from being stopped, so
// that the attempt says nothing about the new program. The package on the primary's host may have caused that loss.
func (all Reports) updateInterrupted(s *State) bool {
	r := s.Restart
	l := all.agent(s.Backend(r.Updated))
	stillOutdated := l != nil && l.Update != nil
	return r.Request != 0 && stillOutdated && slices.ContainsFunc(s.Events, func(e Event) bool {
		cameUp := e.Kind == EventPrimary || e.Kind == EventNodeUp
		return e.Epoch > r.ID && e.Backend == s.Primary && cameUp
	})
}

// updateForbidden returns the reason why the cluster state allows no automatic restart, or "".
func (s *State) updateForbidden(now time.Time) string {
	down := func(name string) bool { b := s.Backend(name); return b != nil && b.Status == StatusDown }
	switch r := s.Restart; {
	case s.Format < Release130:
		return "not all members run release 1.3.0"
	case s.FailoverOff:
		return "failover is off"
	case s.Paused != nil:
		return "the primary is paused"
	case s.UpPrimary() == nil:
		return "no primary is up"
	case r.Resumable(now), r != nil && slices.ContainsFunc(r.Due, down):
		return "a run of pgproxy restart is unfinished"
	}
	return ""
}

// updateUnsafe returns the reason why a restart would disturb other work or stop commits for long, or "".
func (all Reports) updateUnsafe(s *State) string {
	prompt, delayed := 0, ""
	for i := range s.Backends {
		b := &s.Backends[i]
		switch l := all.agent(b); {
		case l == nil || b.Status == StatusDetached:
		case b.Recovery != nil && b.Recovery.Failed == "":
			return b.Name + " is being rebuilt"
		case l.Task != "" || all[b.Agent].Leaving:
			return "the agent of " + b.Name + " is busy"
		case slices.ContainsFunc(l.Shared.Rejected, func(r Rejection) bool { return r.Step == RejectedStart }):
			return b.Name + " does not start with a shared setting"
		case l.Update != nil && l.Storage != "":
			return b.Name + " cannot write its files"
		case l.Server == ServerStandby && !l.Delayed && !b.Preference.Async:
			prompt++
		case l.Delayed && slices.Contains(s.Sync.Standbys, b.Name):
			delayed = b.Name
		}
	}
	if delayed != "" && prompt < s.Sync.Num {
		return "commits depend on the delayed standby " + delayed
	}
	return ""
}
