package plan

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// StreamAfterRewindTimeout is how long a rewound standby may run without streaming, while there is a primary,
// before the agent rebuilds it.
const StreamAfterRewindTimeout = 2 * time.Minute

// Next returns the step that the agent should take next. It is level-triggered: once v shows the effect of a
// step, Next stops returning that step.
func Next(v View) Step {
	s := v.needed()
	if t := v.Tried[s.Action]; t.For == s.For && t.barsRetry(v.Now) {
		return Step{Why: "waiting before the next attempt", Trouble: fmt.Sprintf("%s: %s", s.Action, t.Err)}
	}
	return s
}

// needed returns the step that the server needs, even if its retry is not due.
func (v View) needed() Step {
	s := v.askLeader(v.guardSurplus(next(v)))
	s.For = v.purpose(s)
	return s
}

// Failing returns the last error of step s if it has failed twice, and otherwise "".
func (v View) Failing(s Step) string {
	if t := v.Tried[s.Action]; t.For == s.For && t.Count >= 2 {
		return fmt.Sprintf("%s: %s", s.Action, t.Err)
	}
	return ""
}

// purpose returns a string that identifies step s together with the cluster's current primary and timeline.
// After a failure, a step with the same purpose has to wait for its retry, whereas a step with a new purpose
// runs immediately.
func (v View) purpose(s Step) string {
	p := fmt.Sprintf("%s from=%q operation=%d recovery=%d in-place=%t", s.Action, s.Source, s.Operation, s.Recovery, s.InPlace)
	if s.FromPrimary {
		p += " from-primary"
	}
	if s.Restart != 0 {
		p += fmt.Sprintf(" restart=%d", s.Restart)
	}
	if v.State != nil {
		p += fmt.Sprintf(" primary=%q timeline=%d", v.State.Primary, v.State.Timeline)
	}
	return p
}

func next(v View) Step {
	if v.State == nil {
		return wait("there is no cluster state yet")
	}
	b, fence := v.State.Backend(v.Backend), v.Managed && v.FenceDue()
	if v.State.Restore != nil && b != nil {
		return nextInRestore(v, b)
	}
	if s, ok := nextInUpgrade(v, b); ok {
		return s
	}
	switch {
	case b == nil && !fence:
		return wait("%s is not a backend of the cluster", v.Backend)
	case v.Disk.Shared && !v.Disk.Usable:
		return nextWithoutDisk(v)
	case v.Stopped == StoppedFilled && !b.Rebuilding():
		return refuse("the data directory was filled outside pgproxy: start the server when the files are complete, or rebuild it with pgproxy recover %s", v.Backend)
	case v.isOtherCluster() && v.Server.Unused && v.State.LastPrimary() == v.Backend:
		return refuse("the primary's data was replaced by an unused cluster: keep the server stopped until a standby is promoted, and then run pgproxy recover %s", v.Backend)
	case v.isOtherCluster() && v.Server.Unused:
		return refuse("the server holds an unused cluster, as after a new installation: replace it with pgproxy recover %s", v.Backend)
	case v.isOtherCluster():
		return refuse("the server has system identifier %d, but the cluster has %d, so pgproxy does not manage it; if this is the result of a major upgrade, run pgproxy adopt %s", v.Server.SystemID, v.State.SystemID, v.Backend)
	case b != nil && b.Status == cluster.StatusDetached:
		return nextDetached(v, b)
	case fence:
		return Step{Action: ActionFence, Why: fmt.Sprintf("this member has had no majority for %v", v.fenceAfter())}
	case v.startsLinked(b):
		return Step{Action: ActionStartStandby, Why: "the linked data may be the only copy while the primary is down"}
	case b.Recovery != nil && !v.Files.satisfy(b.Recovery) && v.State.Operation == nil:
		return nextRecovery(v, b)
	case !v.Managed && v.settled() && v.Files.hasLeftovers():
		return Step{Action: ActionCleanUp, Why: "the rebuilt server is streaming"}
	case !v.Managed:
		return wait("failover.mode is not managed")
	case v.State.Operation != nil:
		return nextInOperation(v, b)
	case v.State.LastPrimary() == v.Backend:
		return nextAsPrimary(v, b)
	case v.State.Primary != "":
		return nextAsStandby(v, b)
	}
	return nextWithoutPrimary(v, b)
}

// nextDetached returns the step for a backend that an operator has detached. The agent leaves the server
// alone, even if the operator has promoted it. The one exception is a replaced primary that runs again, which
// is stopped so that there are not two primaries.
func nextDetached(v View, b *cluster.Backend) Step {
	ownTerm := func(t cluster.PrimaryTerm) bool { return t.Timeline == v.Server.Timeline && t.Backend == v.Backend }
	replaced := v.Server.Timeline < v.State.Timeline && slices.ContainsFunc(v.State.PrimaryTerms, ownTerm)
	if v.Managed && v.Server.State == cluster.ServerPrimary && replaced {
		return nextFalsePrimary(v, b)
	}
	return wait("detached by an operator")
}

// nextRecovery returns the step for a backend whose rebuild has been requested. If the old server runs as a
// standby, it keeps running until the base backup replaces it.
func nextRecovery(v View, b *cluster.Backend) Step {
	oldDataUsable := v.Server.State == cluster.ServerStandby && !b.Rebuild && v.canFollow()
	switch {
	case v.Server.State == cluster.ServerPrimary:
		return Step{Action: ActionStopHard, Source: v.State.Primary, Why: "the server needs a rebuild but is running as a primary"}
	case v.State.Primary == "":
		return wait("the rebuild is waiting for a primary")
	case v.Managed && oldDataUsable && v.Server.Follows != v.State.Primary:
		follow := Step{Action: ActionFollow, Source: v.State.Primary, Why: "the old data may be needed until the base backup is complete"}
		if t := v.Tried[ActionFollow]; t.For != v.purpose(follow) || !t.barsRetry(v.Now) {
			return follow
		}
	}
	return Step{
		Action: ActionRebuild, Source: v.State.Primary, Recovery: b.Recovery.ID,
		InPlace: b.Recovery.InPlace || v.Files.InPlace, FromPrimary: b.Recovery.FromPrimary, Why: "a rebuild was requested",
	}
}

// nextWithoutPrimary returns the step for the time when there is no primary and no promotion is in progress.
// A running server is left alone. A stopped standby is normally started, so that its WAL position can be
// queried.
func nextWithoutPrimary(v View, b *cluster.Backend) Step {
	switch {
	case v.Server.State != cluster.ServerStopped:
		return wait("there is no primary")
	case v.State.SystemID == 0:
		return refuse("the server is not running, and the cluster has never had a primary: start the PostgreSQL servers")
	case v.Files.Marker || b.Rebuild:
		return wait("the server will be rebuilt when there is a primary")
	case v.staysStopped():
		return wait("an operator has shut the server down")
	case v.controlUnreadable():
		return refuse("the control file cannot be read")
	case v.Server.WasPrimary:
		return wait("the server is a former primary and rejoins when there is a new primary")
	}
	return Step{Action: ActionStartStandby, Why: "the server is a standby"}
}

func wait(format string, args ...any) Step { return Step{Why: fmt.Sprintf(format, args...)} }

func refuse(format string, args ...any) Step {
	s := wait(format, args...)
	s.Trouble = s.Why
	return s
}

// String formats the step as one line, for the pgproxy log and for test scripts.
func (s Step) String() string {
	var b strings.Builder
	b.WriteString(s.Action.String())
	if s.Source != "" {
		b.WriteString(" from " + s.Source)
	}
	if s.InPlace {
		b.WriteString(" in place")
	}
	if s.FromPrimary {
		b.WriteString(" with pg_basebackup")
	}
	if s.Operation != 0 {
		fmt.Fprintf(&b, " for operation %d", s.Operation)
	}
	if s.Recovery != 0 {
		fmt.Fprintf(&b, " for recovery %d", s.Recovery)
	}
	if s.Why != "" {
		b.WriteString(": " + s.Why)
	}
	return b.String()
}
