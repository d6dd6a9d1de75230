package planned

import (
	"cmp"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Kind is a kind of planned change.
type Kind uint8

// The kinds of planned changes.
const (
	Unknown          Kind = iota
	Switchover            // pgproxy promote while the primary works
	Rescue                // pgproxy promote without a working primary
	Handover              // the switchover at a host's shutdown, or from a primary that refuses logins
	Leave                 // pgproxy leave
	Restart               // pgproxy restart, or one of its steps
	AutomaticRestart      // the restart after a minor update
	Upgrade               // pgproxy upgrade
	Rebuild               // pgproxy recover
)

// Change is a planned change that is about to begin.
type Change struct {
	Kind     Kind
	Target   string   // the next primary, or "" if the primary stays
	Restarts []string // the servers that a restart starts again in their present role
	// Repairs lists those of them on which the restart applies a needed setting, and so may end their own defects.
	Repairs []string
	// AcceptDefects is true if the operator proceeds although a server could not follow or start again.
	AcceptDefects bool
}

// Obstacle returns the reason why c must not begin now, or "". Without Target and Restarts, the reason consists of fixed
// phrases and names.
func (v View) Obstacle(c Change) string {
	for _, a := range v.activities() {
		if a.text != "" && slices.Contains(a.excludes, c.Kind) {
			return a.text
		}
	}
	if what, defect := v.lacks(c); what != "" {
		return what + ": " + defect + "; --accept-defects proceeds anyway"
	}
	return ""
}

// lacks says what a server could not do after c, and names the defect. A change that replaces a failing primary is
// better than none, so it needs nothing.
func (v View) lacks(c Change) (what, defect string) {
	if c.AcceptDefects || c.Kind == Rescue || c.Kind == Handover {
		return "", ""
	}
	source := cmp.Or(c.Target, v.State.Primary)
	for _, b := range v.State.Backends {
		for _, d := range v.Reports.Defects(v.State, b.Name) {
			switch needs := v.needs(c, b.Name); {
			case !v.counts(c, b.Name, d):
			case d.Prevents(needs&cluster.CanLead, source):
				return b.Name + " could not work as the primary", d.String()
			case d.Prevents(needs&cluster.CanFollow, source):
				return b.Name + " could not follow " + source, d.String()
			case d.Prevents(needs&cluster.CanStart, source):
				return b.Name + " could not start again", d.String()
			}
		}
	}
	return "", ""
}

// needs returns the abilities that c asks of a server.
func (v View) needs(c Change, name string) (needs cluster.Ability) {
	s, l := v.State, v.agent(name)
	agentSeesStream := s.UpStandby(name) != nil && l != nil && l.Streamed != 0
	streams := agentSeesStream || slices.Contains(v.Streaming(), name)
	rejoins := name == s.Primary && c.Kind != Leave && !s.Shares(name, c.Target)
	switch {
	case name == c.Target:
		needs = cluster.CanStart | cluster.CanLead
	case c.Target != "" && (streams || rejoins):
		needs = cluster.CanStart | cluster.CanFollow
	case streams && (slices.Contains(c.Restarts, name) || slices.Contains(c.Restarts, s.Primary)):
		needs = cluster.CanFollow
	}
	if slices.Contains(c.Restarts, name) {
		needs |= cluster.CanStart
	}
	return needs
}

// counts reports whether a defect of the named server would outlast c.
func (v View) counts(c Change, name string, d cluster.Defect) bool {
	if c.Kind == AutomaticRestart {
		// An outdated program may refuse all logins, for which its restart is the cure. Update.Fault covers the start.
		return d.Blocks == cluster.CanFollow && !v.Reports.Lacks(v.State, v.State.Primary, cluster.CanStart, "")
	}
	mayBeRepaired := slices.Contains(c.Repairs, name) && d.Peer == "" && d.Blocks&cluster.CanStart == 0
	return !mayBeRepaired
}

// RestartUnfinished reports whether an operator's run of pgproxy restart may still be continued. After a day, that is
// only so if it may have left a server down.
func (v View) RestartUnfinished() bool {
	r := v.State.Restart
	down := func(name string) bool { b := v.State.Backend(name); return b != nil && b.Status == cluster.StatusDown }
	return r.Resumable(v.Now) || r != nil && slices.ContainsFunc(r.Due, down)
}

// RunningRestart returns a phrase such as "is running on h2" if the command that owns an operator's run is still
// running, and otherwise "". A member claims a run before it proposes it, so only an older report leaves a doubt.
func (v View) RunningRestart() (phrase string) {
	if !v.RestartUnfinished() {
		return ""
	}
	for member, r := range v.Reports {
		switch id := v.State.Restart.ID; {
		case r.RestartRun == id:
			return "is running on " + member
		case r.Epoch < id:
			phrase = "is running"
		}
	}
	return phrase
}

// An activity is something that is going on in the cluster, and that excludes some kinds of changes.
type activity struct {
	text     string // empty if it is not going on; it consists of fixed phrases and names
	excludes []Kind
}

func (v View) activities() []activity {
	s := v.State
	when := func(holds bool, text string) string {
		if holds {
			return text
		}
		return ""
	}
	var operation, standby, rebuild string
	run := v.RunningRestart()
	if s.Operation != nil {
		operation = s.Operation.Kind.Indefinite() + " is in progress"
	}
	if s.RestartingStandby() {
		standby = s.Restart.Standby + " is being restarted"
	}
	if i := slices.IndexFunc(s.Backends, func(b cluster.Backend) bool {
		return b.Rebuilding() && b.Recovery.Failed == "" && v.agent(b.Name) != nil
	}); i >= 0 {
		rebuild = s.Backends[i].Name + " is being rebuilt"
	}
	return []activity{
		{when(s.Restore != nil, "a restore is under way"), []Kind{Switchover, Rescue, Handover, Leave, Restart, AutomaticRestart, Upgrade, Rebuild}},
		{operation, []Kind{Switchover, Rescue, Handover, Leave, Restart, AutomaticRestart, Upgrade}},
		{standby, []Kind{Switchover, Leave, Restart, AutomaticRestart, Upgrade}},
		{when(run != "", "pgproxy restart "+run+" (pgproxy restart --cancel ends it)"), []Kind{Switchover, Leave, Restart, Upgrade}},
		{when(v.RestartUnfinished(), "a run of pgproxy restart is unfinished"), []Kind{AutomaticRestart}},
		{when(s.FailoverOff, "failover is off"), []Kind{Handover, AutomaticRestart, Upgrade}},
		{when(s.Paused != nil, "the primary is paused"), []Kind{AutomaticRestart, Upgrade}},
		{when(s.UpPrimary() == nil, "no primary is up"), []Kind{Restart, AutomaticRestart, Upgrade}},
		{rebuild, []Kind{AutomaticRestart, Upgrade}},
	}
}

// PrimaryWorks reports whether the primary is up and nothing says that its writes fail.
func (v View) PrimaryWorks() bool {
	l := v.agent(v.State.Primary)
	cannotWrite := l != nil && l.Storage != ""
	return v.State.UpPrimary() != nil && v.State.Outage == nil && !cannotWrite
}
