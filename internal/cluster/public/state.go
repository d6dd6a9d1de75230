package public

import (
	"errors"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// A DetailRule returns the public form of the detail of a problem.
type DetailRule func(kind cluster.ProblemKind, detail string) string

// State returns the public part of a State. The copy is for display only: it lacks fields that decisions need.
func State(s *cluster.State, details DetailRule) *cluster.State {
	p := &cluster.State{
		Epoch: s.Epoch, Format: s.Format, Primary: s.Primary, Former: s.Former, Timeline: s.Timeline, FailoverOff: s.FailoverOff,
		StrictSuspended: s.StrictSuspended, Upgrade: upgrade(s.Upgrade),
		Disk:      s.Disk, // it contains no text except backend names
		Tolerance: s.Tolerance, MaxLoss: s.MaxLoss, Silences: s.Silences, Restore: s.Restore, EventsDropped: s.EventsDropped,
		Sites: s.Sites, Sync: cluster.Sync{Num: s.Sync.Num, Standbys: s.Sync.Standbys},
		Backends: mapSlice(s.Backends, backend), Addresses: mapSlice(s.Addresses, address),
		Problems: mapSlice(s.Problems, details.problem), Events: mapSlice(s.Events, details.event), Changes: mapSlice(s.Changes, change),
	}
	if s.Guarantee != nil {
		g := *s.Guarantee
		g.Token, g.Tokens, p.Guarantee = "", nil, &g
	}
	if o := s.Operation; o != nil {
		p.Operation = &cluster.Operation{
			ID: o.ID, Kind: o.Kind, Phase: o.Phase, Old: o.Old, Target: o.Target, Candidate: o.Candidate,
			Began: o.Began, Since: o.Since, Reason: Text(o.Reason), Cause: Cause(o.Cause),
		}
	}
	if o := s.Paused; o != nil {
		p.Paused = &cluster.Pause{Since: o.Since, Until: o.Until, Reason: Text(o.Reason), Cause: Cause(o.Cause)}
	}
	if o := s.Outage; o != nil {
		p.Outage = &cluster.Outage{Since: o.Since, Cause: Text(o.Cause), Coded: Cause(o.Coded), SQLState: sqlState.apply(o.SQLState)}
	}
	return p
}

// Cause returns the public part of a cause, or nil if c is nil.
func Cause(c *cause.Cause) *cause.Cause {
	if c == nil {
		return nil
	}
	return &cause.Cause{
		Code: c.Code, Backend: c.Backend, Primary: c.Primary, Standby: c.Standby, Member: c.Member, Members: c.Members, Address: c.Address,
		Operation: c.Operation, Operator: always(anOperator).apply(c.Operator), Duration: c.Duration, Timeline: c.Timeline, SQLState: sqlState.apply(c.SQLState),
		Error: rule(nil).apply(c.Error), Quote: Text(c.Quote), Inner: Cause(c.Inner), Next: Cause(c.Next),
	}
}

var sqlState = oneOf("CODE")

func mapSlice[T any](all []T, public func(T) T) (copied []T) {
	for _, v := range all {
		copied = append(copied, public(v))
	}
	return copied
}

func backend(b cluster.Backend) cluster.Backend {
	return cluster.Backend{
		Name: b.Name, Address: b.Address, Weight: b.Weight, Agent: b.Agent, Storage: b.Storage, Preference: b.Preference, Status: b.Status, Role: b.Role,
		Rebuild: b.Rebuild, Since: b.Since, Until: b.Until, Listed: b.Listed,
		Damage: cluster.Damage{Error: always(Hidden).apply(b.Damage.Error), Since: b.Damage.Since},
	}
}

func address(a cluster.Address) cluster.Address {
	return cluster.Address{Address: a.Address, Holder: a.Holder, Since: a.Since}
}

func (details DetailRule) problem(p cluster.Problem) cluster.Problem {
	return cluster.Problem{
		Kind: p.Kind, Backend: p.Backend, Member: p.Member, Since: p.Since, Until: p.Until, Detail: details(p.Kind, p.Detail),
		Cause: Cause(p.Cause),
	}
}

func (details DetailRule) event(e cluster.Event) cluster.Event {
	rules := eventTexts[e.Kind]
	if e.Kind == cluster.EventTrouble {
		rules.detail = func(detail string) string { return details(e.Problem, detail) }
	}
	return cluster.Event{
		At: e.At, Epoch: e.Epoch, Kind: e.Kind, Backend: e.Backend, Problem: e.Problem,
		Detail: rules.detail.apply(e.Detail), Reason: rules.reason.apply(e.Reason), Cause: Cause(e.Cause),
	}
}

func change(c cluster.Change) cluster.Change {
	return cluster.Change{
		At: c.At, From: c.From, To: c.To, Timeline: c.Timeline, Kind: c.Kind, NoWrites: c.NoWrites, Lost: c.Lost, Outage: c.Outage,
		Reason: Text(c.Reason), Cause: Cause(c.Cause), Unknown: Text(c.Unknown), UnknownCause: Cause(c.UnknownCause),
		Upgrade: upgrade(c.Upgrade), Unlogged: c.Unlogged, Order: order(c.Order), InPlace: c.InPlace, Protected: c.Protected, LastCommit: c.LastCommit,
	}
}

func order(o *cluster.Order) *cluster.Order {
	if o == nil {
		return nil
	}
	return &cluster.Order{Command: o.Command, Cause: Cause(o.Cause)}
}

// upgrade hides the reason for a rollback, which may quote the schema.
func upgrade(u *cluster.Upgrade) *cluster.Upgrade {
	if u == nil {
		return nil
	}
	return &cluster.Upgrade{ID: u.ID, Version: u.Version, MaxPause: u.MaxPause, Committed: u.Committed, Crashed: u.Crashed, Downgraded: u.Downgraded, Failed: always(Hidden).apply(u.Failed)}
}

// Reports returns the public part of the members' reports.
func Reports(reports cluster.Reports) cluster.Reports {
	all := make(cluster.Reports, len(reports))
	for member, r := range reports {
		all[member] = cluster.Reported{At: r.At, Report: cluster.Report{
			Member: r.Member, Witness: r.Witness, Site: r.Site, Version: r.Version, Differs: Differs(r.Differs), Fault: Text(r.Fault), LoopStall: r.LoopStall,
			Local: local(r.Local), Outcome: Outcome(r.Outcome), Links: mapSlice(r.Links, link), Unreached: mapSlice(r.Unreached, unreached),
			Patroni: patroni(r.Patroni), TwoHostsFault: Text(r.TwoHostsFault), Keys: r.Keys, Closed: r.Closed, TurnsAway: r.TurnsAway,
			Up: r.Up, MemberLinks: mapSlice(r.MemberLinks, memberLink), Interfaces: mapSlice(r.Interfaces, interfaceFault),
			NoDescriptors: r.NoDescriptors, FewDescriptors: r.FewDescriptors,
		}}
	}
	return all
}

// patroni hides the trouble, which contains URLs and network errors.
func patroni(r *cluster.PatroniReport) *cluster.PatroniReport {
	if r == nil {
		return nil
	}
	return &cluster.PatroniReport{
		Leader: r.Leader, Paused: r.Paused, PausedFor: r.PausedFor,
		Trouble: always("the member has trouble with Patroni " + Hidden).apply(r.Trouble), TroubleFor: r.TroubleFor,
	}
}

// Differs returns the public form of Report.Differs.
func Differs(text string) string {
	for _, prefix := range []string{cluster.DiffersByFault, earlierDiffersByFault} {
		if fault, found := strings.CutPrefix(text, prefix); found {
			return prefix + ErrorLocation(fault)
		}
	}
	return Text(text)
}

func local(l *cluster.Local) *cluster.Local {
	if l == nil {
		return nil
	}
	p := &cluster.Local{
		Backend: l.Backend, Server: l.Server, Timeline: l.Timeline, Task: l.Task, Progress: l.Progress, Trouble: hideAgentError(l.Trouble),
		Failing: hideAgentError(l.Failing),
		Work:    l.Work, Replayed: l.Replayed, ReplayTime: l.ReplayTime,
	}
	if d := l.Disk; d != nil {
		p.Disk = &cluster.LocalDisk{State: d.State, Connected: d.Connected, Synced: d.Synced, Trouble: hideAgentError(d.Trouble)}
	}
	return p
}

// hideAgentError replaces an agent's error, which may include the output of PostgreSQL's programs.
var hideAgentError = always("its agent reports an error " + Hidden).apply

func link(l cluster.Link) cluster.Link {
	return cluster.Link{Address: l.Address, Reads: l.Reads, Replication: l.Replication, Missing: l.Missing, Foreign: rule(nil).apply(l.Foreign)}
}

func memberLink(l cluster.MemberLink) cluster.MemberLink {
	return cluster.MemberLink{To: l.To, Address: l.Address, State: l.State, For: l.For, Why: l.Why, Blockage: l.Blockage}
}

func interfaceFault(f cluster.InterfaceFault) cluster.InterfaceFault {
	return cluster.InterfaceFault{Interface: f.Interface, Gateways: f.Gateways, For: f.For}
}

func unreached(u cluster.Unreached) cluster.Unreached {
	return cluster.Unreached{Address: u.Address, Holder: u.Holder, For: u.For}
}

// Outcome returns the public part of a member's observation of writes.
func Outcome(o *cluster.Outcome) *cluster.Outcome {
	if o == nil {
		return nil
	}
	p := &cluster.Outcome{Committed: o.Committed, Assumed: o.Assumed, Served: o.Served, Arrived: o.Arrived}
	if f := o.Failure; f != nil {
		p.Failure = &cluster.Failure{
			Worked: f.Worked, Began: f.Began, Ended: f.Ended, Step: f.Step, Backend: f.Backend, Probed: f.Probed, Hangs: f.Hangs,
			SQLState: sqlState.apply(f.SQLState),
		}
	}
	return p
}

var (
	errRefused = errors.New("connection refused")
	errHidden  = errors.New("its health check fails " + Hidden)
)

// Observations returns the public part of a member's health checks.
func Observations(observed map[string]cluster.Observation) map[string]cluster.Observation {
	all := make(map[string]cluster.Observation, len(observed))
	for name, o := range observed {
		all[name] = Observation(o)
	}
	return all
}

// Observation returns the public part of one health check.
func Observation(o cluster.Observation) cluster.Observation {
	p := cluster.Observation{
		Backend: o.Backend, Address: o.Address, At: o.At, Alive: o.Alive, Ready: o.Ready, StartsOrStops: o.StartsOrStops, Role: o.Role, Timeline: o.Timeline,
		LagBytes: o.LagBytes, LagSeconds: o.LagSeconds, ReplicaState: o.ReplicaState, SyncState: o.SyncState,
	}
	switch {
	case o.Refused:
		p.Err = errRefused
	case o.Err != nil || o.LoginRefused != "":
		p.Err = errHidden
	}
	if o.NoPositions != "" {
		p.NoPositions = Hidden
	}
	if o.LoginRefused != "" {
		p.LoginRefused = Hidden
	}
	return p
}
