package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Observed returns the latest probe of b. If b has not been probed at its current address, it returns the zero
// value and false.
func Observed(all map[string]cluster.Observation, b *cluster.Backend) (o cluster.Observation, seen bool) {
	if o = all[b.Name]; o.Address != b.Address || o.At.IsZero() {
		return cluster.Observation{}, false
	}
	return o, true
}

// agent returns the report of the agent of b, or nil if there is none.
func (s *Snapshot) agent(b *cluster.Backend) *cluster.Local {
	if l := s.Reports[b.Agent].Local; l != nil && l.Backend == b.Name {
		return l
	}
	return nil
}

// startingGrace is how long after it was marked down a server that is running again counts as "starting"
// instead of as a problem.
const startingGrace = 30 * time.Second

// Task returns the automatic activity on b, such as "rewind 60%" or "starting", or "" if there is none.
func (s *Snapshot) Task(b *cluster.Backend) string {
	if s.State.Restoring(b.Name) { // The agent only watches the attempt.
		return ""
	}
	if l := s.agent(b); l != nil && l.Work.For >= time.Second && b.Status != cluster.StatusRecovering && b.Status != cluster.StatusDetached {
		return cmp.Or(l.DescribeWork(), s.step(b))
	}
	return s.step(b)
}

// step is like Task, but leaves out the server's own work.
func (s *Snapshot) step(b *cluster.Backend) string {
	switch l := s.agent(b); {
	case l == nil:
	case l.Task != "" && l.Progress != 0:
		return fmt.Sprintf("%s %.0f%%", l.Task, 100*l.Progress)
	case l.Task != "":
		return l.Task
	case b.Status != cluster.StatusDown:
	case l.Server == cluster.ServerStarting,
		(l.Server == cluster.ServerStandby || l.Server == cluster.ServerPrimary) && s.Now.Sub(b.Since) < startingGrace:
		return "starting"
	}
	return ""
}

// Explanation says why a backend is not up, or which problem it has.
type Explanation struct {
	Text    string
	Reason  string           // same as Text, without the part that repeats the backend's status
	Problem *cluster.Problem // recorded problem that Text describes, or nil
	event   *cluster.Event   // event that Text describes, or nil
}

// reasonKinds maps each backend status to the kinds of events that can explain it.
var reasonKinds = map[cluster.Status][]cluster.EventKind{
	cluster.StatusWaiting:     {cluster.EventNodeWaiting, cluster.EventNodeAdded, cluster.EventNodeChanged, cluster.EventNodeAttached, cluster.EventNodeRecovered, cluster.EventNodeRestarting, cluster.EventNodeRestartFailed},
	cluster.StatusDown:        {cluster.EventNodeDown, cluster.EventNodeStopped, cluster.EventFailoverBegins},
	cluster.StatusDetached:    {cluster.EventNodeDetached},
	cluster.StatusQuarantined: {cluster.EventNodeQuarantined, cluster.EventNodeToRebuild},
	cluster.StatusRecovering:  {cluster.EventRecoveryBegins, cluster.EventRecoveryFailed},
}

// admitsNoMember describes a server that is marked down, and refuses logins for another reason than a start or a stop.
const admitsNoMember = "the server is running, but admits no member"

// Explain explains the status of b, whose latest probe is o. The result is empty if b is healthy or the event that
// explains its status is no longer stored.
func Explain(s *cluster.State, b *cluster.Backend, o cluster.Observation) Explanation {
	// A standby that streams can be down too, for example if the other members cannot connect to it.
	streams := o.Streaming && o.Timeline == s.Timeline
	isIdleStandby := o.Ready && o.Role == cluster.RoleStandby && !streams
	switch p := s.Problem(b.Name); {
	case s.Restore != nil && b.Status != cluster.StatusDetached:
		const text = "a restore is under way"
		return Explanation{Text: text, Reason: text}
	case p != nil && (b.Status == cluster.StatusUp || b.Name == s.LastPrimary()):
		// For a lost primary, the problem explains why there is no failover.
		return Explanation{Text: p.Text(), Reason: p.Text(), Problem: p}
	case b.Status == cluster.StatusDown && o.Alive && !o.Ready && !o.StartsOrStops:
		return Explanation{Text: admitsNoMember, Reason: admitsNoMember}
	case b.Status == cluster.StatusDown && isIdleStandby && s.Primary != "" && !b.Rebuild:
		text := "the server is running again, but does not stream from " + s.Primary
		return Explanation{Text: text, Reason: text}
	}
	for _, e := range slices.Backward(s.Events) {
		if e.Backend == b.Name && slices.Contains(reasonKinds[b.Status], e.Kind) {
			return Explanation{Text: e.Text(), Reason: e.Why(), event: &e}
		}
	}
	return Explanation{}
}

// publicReason returns Reason for unauthenticated readers.
func (e Explanation) publicReason() string {
	switch {
	case e.Problem != nil:
		return PublicState(&cluster.State{Problems: []cluster.Problem{*e.Problem}}).Problems[0].Text()
	case e.event != nil:
		return PublicState(&cluster.State{Events: []cluster.Event{*e.event}}).Events[0].Why()
	}
	return e.Reason
}
