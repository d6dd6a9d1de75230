package failover

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Input is all that Decide looks at: the leader's view.
type Input struct {
	Now   time.Time
	Since time.Time // when the leadership began
	Self  string    // the leader
	State *cluster.State
	// Known is what this member has learnt before, by its own clock; times in the State are by the clocks of those
	// who proposed them.
	Known Known
	// Reports by member, the leader's own included.
	Reports       map[string]cluster.Reported
	Voters        []string // names of all voting members, there or not
	BarrierPassed bool     // the barrier of State.Operation has passed (S2)

	Backends []cluster.Spec    // of the leader's file; nil: leave the State's
	Rule     *cluster.SyncRule // failover.synchronous of the leader's file; nil: off
	Config   string            // what Report.Config is with that file

	Mode      Mode
	Retries   int           // health.retries
	Interval  time.Duration // health.interval
	Timeout   time.Duration // health.timeout
	Lease     time.Duration // watchdog.lease: a member reports four times in it
	StartWait time.Duration // failover.start_wait
	// RestartWait is failover.restart_wait, PromoteWait failover.promote_wait,
	// StopWait failover.stop_wait, DiskWait failover.disk_wait, HungAfter failover.hung_after,
	// Drain hold.drain.
	RestartWait, PromoteWait, StopWait, DiskWait, HungAfter, Drain time.Duration
}

// Decision is what Decide wants done.
type Decision struct {
	// Commands in this order, each decided on the state that the ones before it
	// make; the first expects the epoch of Input.State.
	Commands []cluster.Command
	// Probe names backends that every member is to probe now.
	Probe []string
	// Troubled are the keys of the problems that there are now.
	Troubled []cluster.Problem
	// Idle are the standbys that are up and do not stream from the primary, with the end of their log.
	Idle map[string]cluster.LSN
	// Gone are the standbys that commits wait for and that do not stream, as the primary's agent has it; Unreached those that a majority
	// fails to reach.
	Gone, Unreached []string
	// Stalled are the standbys that are connected to the primary and confirm no WAL.
	Stalled []string
	// Waiting says why there is no primary that works and none is adopted, or what the
	// operation under way waits for; "" when there is a primary and no operation.
	Waiting string
}

// Decide returns the commands that bring the state in line with what is seen.
// With the state that they make and the same reports it returns none.
//
// The order of the situations matters: first what ends the recorded primary, then
// what makes one, then the others, measured against the outcome.
func Decide(in Input) Decision {
	p := &pass{in: in, state: *in.State}
	p.configured()
	p.views = p.mergeReports()
	for _, situation := range situations {
		situation(p)
	}
	if b := p.state.Backend(p.state.Primary); b != nil && b.Status != cluster.StatusDown && p.state.Operation == nil {
		p.waiting = ""
	} else if p.waiting == "" { // else a situation knew better
		p.waiting = p.describeBackends()
	}
	d := Decision{Commands: p.commands, Probe: p.suspects(), Waiting: p.waiting, Idle: make(map[string]cluster.LSN)}
	for _, b := range p.backends() {
		for _, found := range p.problems(b) {
			d.Troubled = append(d.Troubled, found.Key())
		}
		if end, idle := p.idle(b); idle {
			d.Idle[b.Name] = end
		}
		if p.stalled(b) {
			d.Stalled = append(d.Stalled, b.Name)
		}
		if p.state.Guarantee.By(b.Name) == nil {
			continue
		}
		if !p.reached(b) {
			d.Unreached = append(d.Unreached, b.Name)
		}
		if l := p.local(p.state.Backend(p.state.Primary)); l != nil && l.Server == cluster.ServerPrimary && !slices.Contains(l.Followers, b.Name) {
			d.Gone = append(d.Gone, b.Name)
		}
	}
	return d
}

var situations = []func(*pass){
	impostorSeen,
	outageBegins,
	backendDown,
	flushed,
	drained,
	primaryDemoted,
	primaryWentBack,
	primaryOnNewTimeline,
	barrierPassed,
	oldStopped,
	oldRestarted,
	candidateLost,
	candidatePromoted,
	standbysDetached,
	formerReturns,
	roleChanged,
	firstStart,
	primaryLost,
	passive,
	foreignSystem,
	falsePrimary,
	divergedTimeline,
	standbyAhead,
	rebuilt,
	primaryBack,
	standbyBack,
	rebuildMarked,
	historyKnown,
	guaranteed,
	standbysRenamed,
	syncChanged,
	troubled,
	recoveryWaits,
	notReplaced,
	holders,
	outageGoesOn,
	formatRaised,
}

// pass is one run of Decide.
type pass struct {
	in       Input
	state    cluster.State // after commands
	views    map[string]*backendView
	commands []cluster.Command
	waiting  string
}

// propose adds a command and applies it to the state that later situations see.
func (p *pass) propose(c cluster.Command) {
	c.At, c.Expect = p.in.Now, p.state.Epoch
	next, err := cluster.Apply(p.state, c)
	if err != nil {
		// Apply guards the safety rules; what it refuses is not proposed.
		p.wait("%v", err)
		return
	}
	if next.Epoch != p.state.Epoch {
		p.state = next
		p.commands = append(p.commands, c)
	}
}

func (p *pass) wait(format string, args ...any) {
	if p.waiting == "" {
		p.waiting = fmt.Sprintf(format, args...)
	}
}

func (p *pass) setStatus(b *cluster.Backend, s cluster.Status, reason string, args ...any) {
	p.propose(cluster.Command{Kind: cluster.KindSetStatus, Backend: b.Name, Status: s, Reason: fmt.Sprintf(reason, args...)})
}

func (p *pass) setRole(b *cluster.Backend, r cluster.Role) {
	p.propose(cluster.Command{Kind: cluster.KindSetRole, Backend: b.Name, Role: r})
}

func (p *pass) adopt(o cluster.Observation, reason string) {
	p.propose(cluster.Command{
		Kind: cluster.KindAdoptPrimary, Backend: o.Backend,
		Timeline: o.Timeline, SystemID: o.SystemID, Reason: reason,
	})
}

// backends returns those whose status follows what is seen: not the ones that an
// operator or a rebuild has taken out. They are as of the call; do changes none.
func (p *pass) backends() []*cluster.Backend {
	var all []*cluster.Backend
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		if b.Status != cluster.StatusDetached && b.Status != cluster.StatusRecovering {
			all = append(all, b)
		}
	}
	return all
}

// seen returns what the members together see at the address that b has now.
func (p *pass) seen(b *cluster.Backend) (cluster.Observation, bool) {
	l := p.views[b.Name]
	if l == nil {
		return cluster.Observation{}, false
	}
	return l.obs, l.ok
}

// members returns the names of all who reported, voters or not, in order.
func (p *pass) members() []string {
	return slices.Sorted(maps.Keys(p.in.Reports))
}

func (p *pass) voter(member string) bool { return slices.Contains(p.in.Voters, member) }

func (p *pass) majority() int { return len(p.in.Voters)/2 + 1 }

// managed reports whether pgproxy itself gives the backends their roles: the mode
// says so and there are agents.
func (p *pass) managed() bool {
	if p.in.Mode != ModeManaged {
		return false
	}
	return slices.ContainsFunc(p.state.Backends, func(b cluster.Backend) bool { return b.Agent != "" })
}

// configured takes over what the files of the members say, when all that are there
// agree: a file that is changed on one member after the other counts when the last one
// has it, and a forgotten one does no harm. The first list is the leader's.
func (p *pass) configured() {
	if p.in.Backends == nil || p.state.Operation != nil {
		return
	}
	first := len(p.state.Backends) == 0
	if !first && !p.allHaveFile() {
		return
	}
	p.propose(cluster.Command{Kind: cluster.KindConfigure, Backends: p.specs(), Addresses: p.addresses()})
}

// allHaveFile reports whether all members that are there, and a majority at least, say that they have the leader's file: a new leader
// has yet to hear from the others. Its own last report may be older than the file.
func (p *pass) allHaveFile() bool {
	have := 0
	for _, v := range p.in.Voters {
		if !p.in.present(v) {
			continue
		}
		if r, ok := p.in.Reports[v]; !ok || r.Config != p.in.Config {
			return false
		}
		have++
	}
	return have >= p.majority()
}

// addresses returns the virtual addresses that the files name, when all members agree
// that could hold one; else those of the State.
func (p *pass) addresses() []string {
	var now, all []string
	for _, a := range p.state.Addresses {
		now = append(now, a.Address)
	}
	asked := false
	for _, v := range p.in.Voters {
		r, ok := p.in.Reports[v]
		if !p.in.present(v) || r.Witness {
			continue
		}
		if !ok {
			return now
		}
		var own []string
		for _, l := range r.Links {
			own = append(own, l.Address)
		}
		if asked && !slices.Equal(slices.Sorted(slices.Values(own)), slices.Sorted(slices.Values(all))) {
			return now
		}
		if !asked {
			asked, all = true, own
		}
	}
	if !asked || slices.Equal(slices.Sorted(slices.Values(all)), slices.Sorted(slices.Values(now))) {
		return now
	}
	return all
}

// ready returns the observation of a backend that answered in full.
func (p *pass) ready(b *cluster.Backend) (cluster.Observation, bool) {
	o, ok := p.seen(b)
	return o, ok && o.Ready
}

// recorded returns what is seen of the recorded primary.
func (p *pass) recorded() (*cluster.Backend, cluster.Observation, bool) {
	b := p.state.Backend(p.state.Primary)
	if b == nil {
		return nil, cluster.Observation{}, false
	}
	o, ok := p.ready(b)
	return b, o, ok
}

// ours reports whether o is of this cluster's data.
func (p *pass) ours(o cluster.Observation) bool {
	return p.state.SystemID == 0 || o.SystemID == p.state.SystemID
}

// primaries returns the backends but one that say they are primaries of this
// cluster and could be adopted.
func (p *pass) primaries(but string) []cluster.Observation {
	var all []cluster.Observation
	for _, b := range p.backends() {
		if o, ok := p.ready(b); ok && o.Role == cluster.RolePrimary && p.ours(o) && b.Name != but && !b.Rebuild {
			all = append(all, o)
		}
	}
	return all
}

// describeBackends lists what is seen of all backends, for the operator.
func (p *pass) describeBackends() string {
	var parts []string
	for _, b := range p.backends() {
		o, ok := p.seen(b)
		switch {
		case !ok:
			parts = append(parts, b.Name+" not probed yet")
		case !o.Alive:
			parts = append(parts, b.Name+" does not answer")
		case !o.Ready:
			parts = append(parts, b.Name+" is not ready")
		default:
			parts = append(parts, fmt.Sprintf("%s is a %s of system %d on timeline %d", b.Name, o.Role, o.SystemID, o.Timeline))
		}
	}
	return strings.Join(parts, ", ")
}
