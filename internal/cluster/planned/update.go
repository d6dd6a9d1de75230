package planned

import (
	"cmp"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// UpdatePlan is the next step after a minor update. It is zero if no server is outdated, or during a brief wait.
type UpdatePlan struct {
	Next string // the server to restart now
	// Obstacle says what keeps the leader from restarting a server. It consists of fixed phrases and names, so it is public.
	Obstacle string
	Detail   string // the error behind Obstacle; only for operators
}

// PlanUpdate chooses the next server to restart after a minor update. A host without a report delays nothing.
//
// An outdated standby may be unable to load the library with which it reconnects. The standbys that do not stream
// therefore come first, and the primary waits for all outdated standbys.
func (v View) PlanUpdate() (plan UpdatePlan) {
	s := v.State
	servers := v.Reports.Outdated(s)
	if len(servers) == 0 || s.Operation != nil || s.RestartingStandby() {
		return plan
	}
	if r := s.Restart; r.AfterUpdate() && !v.Reports.UpdateTookEffect(s) && !v.updateInterrupted() {
		return UpdatePlan{Obstacle: "the restart of " + r.Updated + " has failed", Detail: r.Failed}
	}
	if why := cmp.Or(v.Obstacle(Change{Kind: AutomaticRestart}), v.updateUnsafe()); why != "" {
		return UpdatePlan{Obstacle: why}
	}
	if i := slices.IndexFunc(servers, func(l *cluster.Local) bool { return l.Update.Fault != "" }); i >= 0 {
		return UpdatePlan{Obstacle: servers[i].Backend + " would not start again", Detail: servers[i].Update.Fault}
	}
	if len(servers) > 1 {
		servers = slices.DeleteFunc(servers, func(l *cluster.Local) bool { return l.Backend == s.Primary })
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
	if plan.Next == "" {
		return plan
	}
	if what, defect := v.lacks(Change{Kind: AutomaticRestart, Restarts: []string{plan.Next}}); what != "" {
		return UpdatePlan{Obstacle: what, Detail: defect}
	}
	if why := v.raisedLimit(); why != "" && plan.Next == s.Primary {
		return UpdatePlan{Obstacle: why}
	}
	return UpdatePlan{Next: plan.Next}
}

// raisedLimit describes a limit that the primary's restart would raise above the value of a running standby, or returns "".
// Every such standby would pause its replay and have to restart, all at the same time.
func (v View) raisedLimit() string {
	for i, limit := range cmp.Or(v.agent(v.State.Primary), new(cluster.Local)).Limits {
		for _, b := range v.State.Backends {
			l := v.agent(b.Name)
			if limit.Configured <= limit.Running || !b.Active() || !l.ServerIs(cluster.ServerStandby) {
				continue
			}
			if i >= len(l.Limits) || l.Limits[i].Running < limit.Configured {
				return "it would raise " + limit.Name + " on the primary before " + b.Name + " has that value"
			}
		}
	}
	return ""
}

// updateInterrupted reports whether the loss of the primary has kept the server in Restart.Updated from being stopped, so
// that the attempt says nothing about the new program. The package on the primary's host may have caused that loss.
func (v View) updateInterrupted() bool {
	s, r := v.State, v.State.Restart
	l := v.agent(r.Updated)
	stillOutdated := l != nil && l.Update != nil
	return r.Request != 0 && stillOutdated && slices.ContainsFunc(s.Events, func(e cluster.Event) bool {
		cameUp := e.Kind == cluster.EventPrimary || e.Kind == cluster.EventNodeUp
		return e.Epoch > r.ID && e.Backend == s.Primary && cameUp
	})
}

// updateUnsafe returns the reason why a restart would disturb other work or stop commits for long, or "".
func (v View) updateUnsafe() string {
	s, prompt, delayed := v.State, 0, ""
	for i := range s.Backends {
		b := &s.Backends[i]
		switch l := v.agent(b.Name); {
		case l == nil || b.Status == cluster.StatusDetached:
		case l.Task != "" || v.Reports[b.Agent].Leaving:
			return "the agent of " + b.Name + " is busy"
		case slices.ContainsFunc(l.Shared.Rejected, func(r cluster.Rejection) bool { return r.Step == cluster.RejectedStart }):
			return b.Name + " does not start with a shared setting"
		case l.Update != nil && l.Storage != "":
			return b.Name + " cannot write its files"
		case l.Server == cluster.ServerStandby && !l.Delayed && !b.Preference.Async:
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
