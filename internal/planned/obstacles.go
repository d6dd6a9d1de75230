package planned

import (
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
	Kind Kind
}

// Obstacle returns the reason why c must not begin now, or "".
func (v View) Obstacle(c Change) string {
	for _, a := range v.activities() {
		if a.text != "" && slices.Contains(a.excludes, c.Kind) {
			return a.text
		}
	}
	return ""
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
