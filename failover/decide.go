package failover

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// Input holds everything that Decide uses: the cluster state, the members' reports and the leader's settings.
type Input struct {
	Now   time.Time
	Since time.Time // when this member became the leader
	Self  string    // name of the leader
	State *cluster.State
	// Known is what this member remembers from earlier states and reports. Its times are on this member's
	// clock, whereas a time in the State is on the clock of the member that proposed the command.
	Known Known
	// Reports holds the latest report of each member, including the leader, by member name.
	Reports map[string]cluster.Reported
	Voters  []string // names of all voting members, including unreachable ones
	// BarrierPassed is true once no member can still use the primary that State.Operation replaces. No server
	// is promoted before then (S2).
	BarrierPassed bool

	Backends []cluster.Spec    // backends in the leader's configuration file; nil keeps those of the State
	Rule     *cluster.SyncRule // failover.synchronous in the leader's configuration file; nil if it is off
	// LogicalSlots is failover.logical_slots in the leader's configuration.
	LogicalSlots cluster.SlotMode
	// Config is the fingerprint of the leader's configuration file. It is compared with each member's
	// Report.Config.
	Config string
	// HostsEpoch is the State.HostsEpoch that Backends is based on.
	HostsEpoch uint64

	Mode      Mode
	Retries   int           // health.retries
	Interval  time.Duration // health.interval
	Timeout   time.Duration // health.timeout
	Lease     time.Duration // watchdog.lease; a member reports at least four times per lease
	StartWait time.Duration // failover.start_wait
	// These durations are failover.restart_wait, failover.promote_wait, failover.stop_wait,
	// failover.disk_wait, failover.hung_after and hold.drain.
	RestartWait, PromoteWait, StopWait, DiskWait, HungAfter, Drain time.Duration
	// Tolerance is the leader's failover.tolerance. Decisions use State.Tolerance instead.
	Tolerance time.Duration
	// MaxLoss is the leader's failover.max_loss, or 0 for no limit. Decisions use State.MaxLoss instead.
	MaxLoss time.Duration
}

// timers returns the durations that follow from the leader's settings.
func (in *Input) timers() timing.Timers {
	return timing.New(timing.Settings{
		Lease: in.Lease, ProbeInterval: in.Interval, ProbeTimeout: in.Timeout, HungAfter: in.HungAfter, DiskWait: in.DiskWait, Tolerance: in.State.Tolerance,
	})
}

// Decision is the result of Decide.
type Decision struct {
	// Commands must be proposed in order. The first command expects the epoch of Input.State, and each later
	// command expects the epoch that its predecessor produces.
	Commands []cluster.Command
	// Probe lists the backends that every member should probe immediately.
	Probe []string
	// Troubled identifies the problems that this call of Decide observed, whether or not the State has them
	// yet. The entries have no details (see Problem.Key).
	Troubled []cluster.Problem
	// Idle maps each standby that is up but not streaming from the primary to the end of its WAL.
	Idle map[string]cluster.LSN
	// Gone lists the synchronous standbys that pgproxy has chosen and that are not streaming, according to
	// the primary's agent. Unreached lists the chosen standbys that a majority cannot reach.
	Gone, Unreached []string
	// Stalled lists the standbys that are connected to the primary but confirm no WAL.
	Stalled []string
	// Waiting explains why there is no primary, why the primary is down, or what the current operation is
	// waiting for. It is empty if there is no operation and the State has a primary whose status is not down.
	Waiting string
	// Ahead lists the standbys that seem to have more WAL than the primary.
	Ahead []string
}

// Decide returns the commands that bring the cluster state in line with the reports. If it is called again
// with the resulting state and the same reports, it returns no commands.
//
// The order of the steps matters. The steps that can remove the recorded primary come first, then those that
// can adopt a primary, and then the others, which compare the remaining backends with the resulting primary.
func Decide(in Input) Decision {
	p := &pass{in: in, state: *in.State}
	if in.Mode == ModePatroni {
		p.in.Backends = p.patroniBackends()
	}
	p.recordSites()
	p.adoptConfiguration()
	p.views = p.mergeReports()
	due := steps
	if r := p.state.Restore; r != nil {
		due, p.waiting = stepsInRestore, "a restore is under way on "+r.Backend
	}
	for _, step := range due {
		step(p)
	}
	inService := p.hasLivePrimary() && p.state.Operation == nil
	if inService || p.withoutBackends() {
		p.waiting = ""
	} else if p.waiting == "" { // no step has given a more specific reason
		p.waiting = p.describeBackends()
	}
	d := Decision{Commands: p.commands, Probe: p.backendsToProbe(), Waiting: p.waiting, Idle: make(map[string]cluster.LSN)}
	for _, b := range p.activeBackends() {
		for _, found := range p.problems(b) {
			d.Troubled = append(d.Troubled, found.Key())
		}
		if end, idle := p.idleStandby(b); idle {
			d.Idle[b.Name] = end
		}
		if p.aheadOfPrimary(b) {
			d.Ahead = append(d.Ahead, b.Name)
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
		if p.disconnected(b) {
			d.Gone = append(d.Gone, b.Name)
		}
	}
	return d
}

// steps lists the parts of Decide in the order in which they run.
var steps = []func(*pass){
	releaseAgentWork,
	recordMaxLoss,
	handleImpostors,
	recordOutageStart,
	quarantineRestoredPrimary,
	markBackendsDown,
	replaceRefusingPrimary,
	replaceBlockedPrimary,
	finishCheckpointPhase,
	finishDrainPhase,
	clearDemotedPrimary,
	followPatroni,
	unlessPatroni(clearPrimaryWithOtherData),
	unlessPatroni(adoptNewTimeline),
	byTimeline(leaveDesertedPrimary),
	finishBarrierPhase,
	finishStopPhase,
	finishConvertPhase,
	finishRestartPhase,
	abandonFailedCandidate,
	adoptPromotedCandidate,
	finishDetachPhase,
	unlessPatroni(followOnlyWriter),
	byTimeline(adoptFormerPrimary),
	byTimeline(adoptExternalPromotion),
	unlessPatroni(adoptFirstPrimary),
	unlessPatroni(followPrimaryAlias),
	beginFailover,
	replaceRecoveringPrimary,
	markPassiveHosts,
	quarantineForeignSystems,
	quarantineFalsePrimaries,
	markDivergedTimelines,
	quarantineKeptCommits,
	quarantineStandbysAhead,
	quarantineDivergedStandbys,
	finishStandbyRestart,
	finishRebuilds,
	markPrimaryUp,
	markStandbysUp,
	beginRebuilds,
	restartUpdatedServers,
	recordTimelineHistory,
	manageSyncStandbys,
	manageLogicalSlots,
	admitAdoptedPrimary,
	resumeStrict,
	renameStandbys,
	recordObservedSync,
	updateProblems,
	reportStuckRebuilds,
	reportBlockedFailover,
	reportUnadoptedPrimaries,
	assignAddresses,
	updateOutage,
	raiseFormat,
	recordTolerance,
	recordSilences,
}

// stepsInRestore replaces steps during pgproxy restore, when the leader must not judge the servers (S15).
var stepsInRestore = []func(*pass){recordOutageStart, assignAddresses, updateOutage}

// pass holds the working data of one call of Decide.
type pass struct {
	in Input
	// state is Input.State with the commands that this pass has proposed so far applied to it.
	state    cluster.State
	views    map[string]*backendView
	commands []cluster.Command
	waiting  string
}

// propose adds a command to the decision and applies it to p.state, so that later steps see its effect. It
// drops a command that changes nothing or that cluster.Apply rejects.
func (p *pass) propose(c cluster.Command) {
	c = c.For(&p.state)
	c.At, c.Expect = p.in.Now, p.state.Epoch
	next, err := cluster.Apply(p.state, c)
	if err != nil {
		// Apply enforces the safety rules, so a command that it rejects is not proposed.
		p.wait("%v", err)
		return
	}
	if next.Epoch != p.state.Epoch {
		p.state = next
		p.commands = append(p.commands, c)
	}
}

// withoutBackends reports whether the configuration has no backends, so that the members only share virtual IPs.
func (p *pass) withoutBackends() bool {
	return p.in.Backends != nil && len(p.in.Backends)+len(p.state.Backends) == 0
}

func (p *pass) wait(format string, args ...any) {
	if p.waiting == "" {
		p.waiting = fmt.Sprintf(format, args...)
	}
}

func (p *pass) setStatus(b *cluster.Backend, s cluster.Status, reason string, args ...any) {
	p.propose(cluster.Command{Kind: cluster.KindSetStatus, Backend: b.Name, Status: s, Reason: fmt.Sprintf(reason, args...)})
}

func (p *pass) setStatusFor(b *cluster.Backend, s cluster.Status, why *cause.Cause) {
	p.propose(cluster.Command{Kind: cluster.KindSetStatus, Backend: b.Name, Status: s, Cause: why})
}

func (p *pass) clearPrimary(why *cause.Cause) {
	p.propose(cluster.Command{Kind: cluster.KindClearPrimary, Cause: why})
}

func (p *pass) setRole(b *cluster.Backend, r cluster.Role) {
	p.propose(cluster.Command{Kind: cluster.KindSetRole, Backend: b.Name, Role: r})
}

func (p *pass) adopt(o cluster.Observation, reason string) {
	p.propose(cluster.Command{
		Kind: cluster.KindAdoptPrimary, Backend: o.Backend,
		Timeline: p.state.TimelineFor(o), SystemID: o.SystemID, Reason: reason,
	})
}

// activeBackends returns the backends that are neither detached nor being rebuilt. The result is a snapshot
// that later calls of propose do not update.
func (p *pass) activeBackends() []*cluster.Backend {
	var all []*cluster.Backend
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		if b.Active() {
			all = append(all, b)
		}
	}
	return all
}

// observation returns the members' merged observation of b. It returns false if there is no recent probe of
// b's current address.
func (p *pass) observation(b *cluster.Backend) (cluster.Observation, bool) {
	l := p.views[b.Name]
	if l == nil {
		return cluster.Observation{}, false
	}
	return l.obs, l.probed
}

// members returns the sorted names of all members that have reported, including non-voters.
func (p *pass) members() []string {
	return slices.Sorted(maps.Keys(p.in.Reports))
}

func (p *pass) voter(member string) bool { return slices.Contains(p.in.Voters, member) }

func (p *pass) majority() int { return len(p.in.Voters)/2 + 1 }

func (p *pass) managed() bool { return p.state.FailsOver(p.in.Mode == ModeManaged) }

// mayIntervene reports whether pgproxy manages the servers, and no operation is in progress (S3).
func (p *pass) mayIntervene() bool { return p.managed() && p.state.Operation == nil }

// hasLivePrimary reports whether the State has a primary whose status is not down.
func (p *pass) hasLivePrimary() bool {
	b := p.state.Backend(p.state.Primary)
	return b != nil && b.Status != cluster.StatusDown
}

// adoptConfiguration copies the backends and virtual IPs from the configuration into the State when the
// reachable voters form a majority and all have the same configuration. A change that is rolled out member by
// member thus takes effect with the last member, and a single outdated file does no harm. A change waits for
// the end of a failover or switchover. A new cluster starts with the leader's configuration.
func (p *pass) adoptConfiguration() {
	if p.in.Backends == nil || p.state.Operation != nil || p.in.HostsEpoch != p.state.HostsEpoch {
		return
	}
	// A failover may have promoted the server of a host that was being removed.
	if b := p.state.Backend(p.state.LastPrimary()); b != nil && p.state.Host(b.Agent).Removed &&
		!slices.ContainsFunc(p.in.Backends, func(s cluster.Spec) bool { return s.Name == b.Name }) {
		return
	}
	first := len(p.state.Backends) == 0
	if !first && !p.configsAgree() {
		return
	}
	p.propose(cluster.Command{Kind: cluster.KindConfigure, Backends: p.in.Backends, Addresses: p.agreedAddresses()})
}

// configsAgree reports whether all reachable voters have the same configuration as the leader and form a
// majority. It is false while a new leader is waiting for their first reports. The leader's own report is
// checked too, because it may predate a reload.
func (p *pass) configsAgree() bool {
	have := 0
	for _, v := range p.in.Voters {
		if !p.in.present(v) {
			continue
		}
		if r, ok := p.in.Reports[v]; !ok || r.Config != p.state.FingerprintInEffect(p.in.Config) {
			return false
		}
		have++
	}
	return have >= p.majority()
}

// agreedAddresses returns the virtual IPs that the State should have.
func (p *pass) agreedAddresses() []string {
	var now []string
	for _, a := range p.state.Addresses {
		now = append(now, a.Address)
	}
	all := p.addressesOf(p.in.Voters, now)
	if p.state.HasSites() {
		all = p.addressesOfSites()
	}
	if slices.Equal(slices.Sorted(slices.Values(all)), slices.Sorted(slices.Values(now))) {
		return now
	}
	return all
}

// addressesOf returns the configured virtual IPs if all of the voters that could hold one have the same list.
// Otherwise it returns now. Where the hosts describe themselves, a member that lists none does not count, because it
// may be in another subnet.
func (p *pass) addressesOf(voters, now []string) (all []string) {
	asked, none := false, false
	for _, v := range voters {
		r, ok := p.in.Reports[v]
		if !p.in.present(v) || r.Witness {
			continue
		}
		if !ok {
			return now
		}
		if len(r.Links) == 0 && p.state.PublishesHosts() {
			none = true
			continue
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
	if !asked && !none {
		return now
	}
	return all
}

// readyObservation returns the members' merged observation of b, and whether b is ready, that is, it accepted
// the probe's session and ran its query.
func (p *pass) readyObservation(b *cluster.Backend) (cluster.Observation, bool) {
	o, _ := p.observation(b)
	return o, o.Ready
}

// recordedPrimary returns the backend that the State names as the primary, the members' observation of it,
// and whether it ran the probe's query. The backend is nil if there is no primary.
func (p *pass) recordedPrimary() (*cluster.Backend, cluster.Observation, bool) {
	b := p.state.Backend(p.state.Primary)
	if b == nil {
		return nil, cluster.Observation{}, false
	}
	o, ok := p.readyObservation(b)
	return b, o, ok
}

// sameCluster reports whether the observed server has the cluster's system identifier, or no identifier is
// recorded yet.
func (p *pass) sameCluster(o cluster.Observation) bool {
	return p.state.SystemID == 0 || o.SystemID == p.state.SystemID
}

// seenAsPrimary reports whether the observed server runs as a primary with the cluster's system identifier.
func (p *pass) seenAsPrimary(o cluster.Observation) bool {
	return o.Role == cluster.RolePrimary && p.sameCluster(o)
}

// seenAsStandby reports whether the observed server runs as a standby with the cluster's system identifier.
func (p *pass) seenAsStandby(o cluster.Observation) bool {
	return o.Role == cluster.RoleStandby && p.sameCluster(o)
}

// streamsOn reports whether the observed standby streams WAL of the given timeline.
func streamsOn(o cluster.Observation, timeline uint32) bool {
	return o.Streaming && o.Timeline == timeline
}

// observedPrimaries returns the observations of the servers that run as a primary with this cluster's system
// identifier. It skips servers that are detached, need a rebuild or are being rebuilt, and the backend named
// by except. If several backends lead to one server, only the first counts, and none if except is among them.
func (p *pass) observedPrimaries(except string) []cluster.Observation {
	var all []cluster.Observation
	var skipped cluster.Observation
	if b := p.state.Backend(except); b != nil && b.Status != cluster.StatusDetached {
		skipped, _ = p.readyObservation(b)
	}
	for _, b := range p.activeBackends() {
		o, ok := p.readyObservation(b)
		if !ok || !p.seenAsPrimary(o) {
			continue
		}
		id := identityOf(o)
		alias := id.is(skipped) || slices.ContainsFunc(all, id.is)
		if b.Name != except && !b.Rebuild && !alias {
			all = append(all, o)
		}
	}
	return all
}

// describeBackends summarizes the observations of all active backends for the operator.
func (p *pass) describeBackends() string {
	var parts []string
	for _, b := range p.activeBackends() {
		o, ok := p.observation(b)
		switch {
		case !ok:
			parts = append(parts, b.Name+" not probed yet")
		case !o.Alive:
			parts = append(parts, b.Name+" does not respond")
		case !o.Ready:
			parts = append(parts, b.Name+" is not ready")
		case o.NoPositions != "":
			parts = append(parts, fmt.Sprintf("%s is a %s of system %d", b.Name, o.Role, o.SystemID))
		default:
			parts = append(parts, fmt.Sprintf("%s is a %s of system %d on timeline %d", b.Name, o.Role, o.SystemID, o.Timeline))
		}
	}
	return strings.Join(parts, ", ")
}
