package simulation

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// fenceTakes is how long a demotion may take after failover.fence_after, including the rest of a default lease.
const fenceTakes = 3 * time.Second

// truth holds the facts that the assertions need and that no member knows.
type truth struct {
	acks map[uint64]ack
	// left is the newest timeline whose primary has been replaced. No write on it may be acknowledged
	// anymore.
	left       uint32
	promotions map[*server]promotion // promotions in progress, by server
	promoted   promotion             // the last completed promotion that belonged to an operation
	meddled    bool                  // an operator has promoted a server without using pgproxy
	relisted   []time.Duration       // times at which an operator changed synchronous_standby_names
	count      map[string]int        // number of occurrences of each event, for the statistics

	keepsAll       bool          // no acknowledged write may be lost, even with asynchronous replication
	acknowledgedAt time.Duration // time of the last acknowledged write
}

type ack struct {
	member   string
	backend  string
	timeline uint32
	at       time.Duration
}

// promotion records the operation and the old primary for which an agent began to promote its server.
type promotion struct {
	operation uint64
	old       string
	timeline  uint32 // timeline of the old primary
}

func newTruth() truth {
	return truth{acks: map[uint64]ack{}, promotions: map[*server]promotion{}, count: map[string]int{}}
}

// assertLeases checks that the members do not hold valid leases for two different servers (S1).
func (s *sim) assertLeases() {
	first := ""
	for _, m := range s.members {
		if !m.up {
			continue
		}
		p, timeline := m.holder.Primary()
		if p == "" || p == first || !m.mayWrite(p, timeline) {
			continue
		}
		if first != "" {
			s.fail("S1: leases on %s and, of %s, on %s on timeline %d", first, m.name, p, timeline)
		}
		first = p
	}
}

// assertHandOver checks that a member sends a write to a server only while it holds a lease (S1).
func (s *sim) assertHandOver(m *member, backend string, timeline uint32) {
	if !m.mayWrite(backend, timeline) {
		s.fail("S1: %s hands a write to %s without a lease", m.name, backend)
	}
}

// acknowledged records that a write was acknowledged to a client. It checks that the member holds a lease
// (S1) and that no other server has been promoted in the meantime (S2).
func (s *sim) acknowledged(m *member, id uint64, backend string, timeline uint32) {
	if !m.mayWrite(backend, timeline) {
		s.fail("S1: %s forwards an answer of %s without a lease", m.name, backend)
	}
	if o := s.latest().Operation; timeline <= s.truth.left || o != nil && o.ID == s.truth.promoted.operation {
		s.fail("S2: %s forwards an answer of %s on timeline %d after another was promoted", m.name, backend, timeline)
	}
	if s.disks == nil { // the DRBD model tracks acknowledged writes itself
		s.truth.acks[id] = ack{m.name, backend, timeline, s.now}
	}
	s.assertOffSite(id, backend)
	s.truth.acknowledgedAt = s.now
	s.truth.count["acknowledged"]++
}

// assertPromoted checks that no member holds a lease for the old primary when v is promoted (S2).
func (s *sim) assertPromoted(v *server) {
	o, ok := s.truth.promotions[v]
	delete(s.truth.promotions, v)
	s.truth.count["promotions"]++
	if !ok {
		return
	}
	for _, m := range s.members {
		if m.up && m.mayWrite(o.old, o.timeline) {
			s.fail("S2: %s is promoted while %s holds a lease on %s for another %v",
				v.name, m.name, o.old, m.holder.Until(o.old, o.timeline).Sub(m.clock()))
		}
	}
	s.truth.promoted = o
}

// assertStep checks a step that an agent is about to take. An irreversible step of an operation must belong
// to an operation that was in progress within the last confirmBound (S3). A server on a newer timeline must
// be left alone (S6).
func (s *sim) assertStep(a *agent, step plan.Step) {
	if step.Action == plan.ActionPromote {
		o := a.m.state.Operation
		s.truth.promotions[a.v] = promotion{o.ID, o.Old, a.m.state.Timeline}
	}
	// A conversion is undone even after its operation has ended.
	if step.Action.Irreversible() && step.Operation != 0 && step.Action != plan.ActionUndoConvert && !s.heldRecently(func(state *cluster.State) bool {
		o, mine := state.Operation, a.m.state.Operation
		return o != nil && o.ID == step.Operation && (step.Action != plan.ActionPromote || o.Phase == mine.Phase && o.Candidate == a.v.name)
	}) {
		s.fail("S3: %s: %s, which is no longer the operation under way", a.m.name, step)
	}
	switch step.Action {
	case plan.ActionStopHard, plan.ActionKill, plan.ActionRewind, plan.ActionRebuild:
		s.assertTouched(a, step)
	case plan.ActionNone, plan.ActionStartPrimary, plan.ActionStartStandby, plan.ActionRestartPrimary, plan.ActionRestartStandby, plan.ActionStopClean,
		plan.ActionEndSenders, plan.ActionCheckpoint, plan.ActionDetach, plan.ActionPromote, plan.ActionFollow, plan.ActionFence, plan.ActionCleanUp,
		plan.ActionConvert, plan.ActionUndoConvert, plan.ActionSwitchVersion, plan.ActionExamine:
	}
}

// assertFenced checks that a primary that has been cut off for fenceBound accepts no writes, even from
// clients that connect directly (S7).
func (s *sim) assertFenced(a *agent) {
	fenceBound := s.fenceBound()
	if s.disks == nil && a.v.writable() && a.v.name == a.m.state.Primary && s.alone(a.m.host, fenceBound) && a.m.clock().Sub(a.m.since) > fenceBound && s.now-a.v.since > fenceTakes {
		s.fail("S7: %s has heard nobody for %v, and its server takes writes", a.m.name, fenceBound)
	}
}

// assertTouched checks that a server on a newer timeline than the recorded one is stopped, rewound or rebuilt
// only if it is marked for a rebuild or an operator has requested one (S6).
func (s *sim) assertTouched(a *agent, step plan.Step) {
	now := s.latest()
	b := now.Backend(a.v.name)
	if a.v.timeline > now.Timeline && b != nil && !b.Rebuild && b.Recovery == nil {
		s.fail("S6: %s: %s, but it is on timeline %d and the recorded one is %d", a.m.name, step, a.v.timeline, now.Timeline)
	}
}

// heldRecently reports whether any cluster state that was current within the last confirmBound satisfies the
// predicate.
func (s *sim) heldRecently(is func(*cluster.State) bool) bool {
	for i := len(s.states) - 1; i >= 0; i-- {
		if is(s.states[i]) {
			return true
		}
		if s.now-s.changedAt[i] > s.confirmBound() {
			return false
		}
	}
	return false
}

// assertChange checks the rules for a command that was just committed.
func (s *sim) assertChange(prev, next *cluster.State, c *cluster.Command) {
	s.truth.count[c.Kind.String()]++
	if o := prev.Operation; o != nil && o.InPlace() && c.Kind == cluster.KindAdoptPrimary {
		s.truth.count[map[bool]string{true: "disk: "}[s.disks != nil]+"restarted in place"]++
	}
	if o := prev.Operation; o != nil && o.Phase == cluster.PhaseConvert && c.Kind == cluster.KindAdvance {
		s.truth.count["rollback by "+c.Phase.String()]++
	}
	if s.disks != nil {
		s.disks.assertChange(prev, next, c)
	}
	s.assertForsaken(prev, next, c)
	s.assertChosen(next, c)
	if c.Cause != nil && c.Cause.Inner.Is(cause.BeyondMaxLoss) {
		s.truth.count["beyond max loss"]++
	}
	switch c.Kind {
	case cluster.KindBegin:
		if !s.assertBlocked(c) && c.Operation == cluster.Failover && prev.Primary == c.Backend {
			s.assertLost(c.Backend)
		}
	case cluster.KindAdoptPrimary:
		s.assertAdopted(prev, next, c)
	case cluster.KindMarkRebuild:
		s.assertRewindContinues(c)
	case cluster.KindConfigure:
		for _, a := range prev.Addresses {
			if a.Holder != "" && next.Address(a.Address) == nil { // its site has no voter
				s.memberNamed(a.Holder).address.left = s.now
			}
		}
	case cluster.KindUpgraded:
		s.assertUpgraded(prev)
	case cluster.KindDowngrade:
		s.acceptDowngrade(prev)
	case cluster.KindAbandon: // the abandoned candidate may still finish its promotion, but is never used
		delete(s.truth.promotions, s.server(c.Backend))
	case cluster.KindClearPrimary:
		if v := s.server(prev.Primary); v.writable() && v.timeline == prev.Timeline && s.now-v.since > s.reachBound() {
			s.fail("S4: %s is no longer the primary, and was one all the time: %s", prev.Primary, c)
		}
	default:
	}
	for i := range next.Backends {
		b := &next.Backends[i]
		if v := s.server(b.Name); v.corrupt && !b.Rebuild && (b.Status == cluster.StatusUp || b.Name == next.Primary) {
			s.fail("S6: %s is in use, and its log is a mixture of two", b.Name)
		}
	}
}

// assertLost checks that a failover does not begin while a majority of the voters can reach the primary (S4).
// A voter can reach the primary if all its recent probes succeeded.
func (s *sim) assertLost(backend string) {
	voters := s.committed[len(s.committed)-1].voters
	var reach []string
	v := s.server(backend)
	if !v.up || v.frozen && s.now-v.frozenAt >= s.keys.HungAfter-time.Second || s.now-v.since < s.reachBound() {
		return
	}
	s.assertCause(v, voters)
	if v.frozen {
		return
	}
	for _, m := range s.members {
		g := m.probes[backend]
		if !m.up || m.paused || g == nil || !slices.Contains(voters, m.raft.id) {
			continue
		}
		if s.connected(m.host, v.host, s.reachBound()) && m.clock().Sub(m.since) > s.reachBound() && s.now-g.failed > s.reachBound() && g.result.Alive && m.clock().Sub(g.at) < 2*s.keys.ProbeInterval {
			reach = append(reach, m.name)
		}
	}
	if len(reach) > len(voters)/2 {
		s.fail("S4: a failover of %s begins, and %v reach it", backend, reach)
	}
}

// assertCause checks that a failover does not begin for a running server whose host a majority can reach,
// however slowly the server responds (S4).
func (s *sim) assertCause(v *server, voters []string) {
	near := 0
	for _, m := range s.members {
		if slices.Contains(voters, m.raft.id) && s.connected(m.host, v.host, s.reachBound()) {
			near++
		}
	}
	if near > len(voters)/2 && !v.stopping {
		s.fail("S4: a failover of %s begins, which runs and answers after %v", v.name, v.delay)
	}
}

// assertDecision checks the leader's choice of a candidate for promotion. The candidate must be the most
// advanced of the standbys that have reported their WAL position (S5), and must not be marked for a rebuild
// (S6).
func (s *sim) assertDecision(m *member, commands []cluster.Command) {
	state := m.state
	if state.Epoch != s.latest().Epoch {
		return // this leader's state is outdated, so its commands will be rejected
	}
	abandoned := ""
	for _, c := range commands {
		o := state.Operation
		if c.Kind == cluster.KindAbandon {
			abandoned = c.Backend
		}
		if c.Kind != cluster.KindAdvance || c.Phase != cluster.PhasePromote || o == nil {
			continue
		}
		best := s.server(c.Backend)
		if b := state.Backend(c.Backend); b.Rebuild {
			s.fail("S6: %s is the candidate and is to be rebuilt", c.Backend)
		}
		if !state.Backend(c.Backend).Preference.Promotable() && c.Backend != o.Target && c.Backend != o.Old {
			s.fail("S5: %s is the candidate and has failover_priority 0", c.Backend)
		}
		if o.Kind == cluster.Failover && best.receiver != nil {
			s.fail("S5: %s is the candidate and still gets log from %s", best.name, best.receiver.from.name)
		}
		if o.Kind != cluster.Failover || s.synchronous() {
			continue
		}
		for _, b := range state.Backends {
			v := s.server(b.Name)
			l := m.lease.reports[b.Agent].Local
			if b.Rebuild || b.Recovery != nil || b.Name == abandoned || b.Status == cluster.StatusDetached || l == nil || l.Marker || l.Operation != o.ID || !l.Detached ||
				!state.Ancestor(v.timeline, v.end()) || m.clock().Sub(m.lease.reports[b.Agent].At) > s.keys.Lease/2 {
				continue
			}
			if len(v.log) > len(best.log) {
				s.fail("S5: %s with %d records is the candidate, and %s has %d", best.name, len(best.log), v.name, len(v.log))
			}
		}
	}
}

// assertAdopted checks that a new primary has every acknowledged write (S5, S6). The main exception is writes
// that asynchronous replication had not sent when the old primary failed.
func (s *sim) assertAdopted(prev, next *cluster.State, c *cluster.Command) {
	v := s.server(c.Backend)
	o := prev.Operation
	if next.Timeline > prev.Timeline {
		s.truth.left = prev.Timeline
	}
	missing := s.missing(v)
	s.assertWithinLimit(c.Backend, missing)
	was := prev.Primary + prev.Former
	splitBrain := func(v *server) bool {
		return v != nil && v.byHand && len(missing) > 0 && !slices.Contains(s.missing(v), missing[0])
	}
	lossy := slices.ContainsFunc(s.servers, splitBrain) || o != nil && o.Kind == cluster.Failover && o.Old != c.Backend && !s.synchronous() ||
		o == nil && was != c.Backend && s.truth.meddled ||
		s.shape.rule != nil && len(missing) > 0 && !slices.ContainsFunc(missing, func(id uint64) bool { return s.guaranteedAt(s.truth.acks[id].at) })
	if s.shape.defaults && prev.Guarantee != nil && o != nil { // From its first choice on, auto gives up no commit at all.
		lossy = false
	}
	if len(missing) > 0 && !lossy && !s.relistedAt(s.truth.acks[missing[0]].at) {
		a := s.truth.acks[missing[0]]
		s.fail("S5: %s is the primary on timeline %d without %d acknowledged writes, one of %v by %s on %s, timeline %d",
			c.Backend, next.Timeline, len(missing), a.at, a.member, a.backend, a.timeline)
	}
	for _, id := range missing {
		if s.truth.acks[id].timeline >= next.Timeline {
			s.fail("S6: write %d was acknowledged on timeline %d and is not on %s", id, next.Timeline, c.Backend)
		}
		delete(s.truth.acks, id)
	}
	s.truth.count["lost"] += len(missing)
}

// relistedAt reports whether an operator had changed synchronous_standby_names shortly before the time at.
// Until pgproxy records such a change, a newly listed standby may be the only one to confirm a commit
// (docs/dev/safety.md, S5).
func (s *sim) relistedAt(at time.Duration) bool {
	return slices.ContainsFunc(s.truth.relisted, func(changed time.Duration) bool { return at >= changed && at < changed+3*time.Second })
}

// guaranteedAt reports whether pgproxy's synchronous replication had first taken effect by the time at.
func (s *sim) guaranteedAt(at time.Duration) bool {
	for i, state := range s.states {
		if state.Guarantee != nil && state.Guarantee.InForce {
			return at >= s.changedAt[i]
		}
	}
	return false
}

// missing returns the IDs of the acknowledged writes that are not in the server's WAL.
func (s *sim) missing(v *server) []uint64 {
	has := make(map[uint64]bool, len(v.log))
	for _, r := range v.log {
		has[r.id] = true
	}
	var all []uint64
	for id := range s.truth.acks {
		if !has[id] {
			all = append(all, id)
		}
	}
	slices.Sort(all)
	return all
}

// assertFollows checks that a standby does not stream from a server whose WAL has diverged from its own, even
// if the timeline IDs and positions match (S6). A standby that is marked for a rebuild is exempt.
func (s *sim) assertFollows(v, from *server) {
	if b := s.latest().Backend(v.name); v.corrupt && b != nil && !b.Rebuild {
		s.fail("S6: %s streams from %s, and their logs differ before record %d", v.name, from.name, len(v.log))
	}
}

// unhealthyReason returns the reason why the cluster has not recovered from the faults, or "" if it has.
func (s *sim) unhealthyReason() string {
	m := s.leader()
	if m == nil {
		return "nobody leads"
	}
	state := s.latest()
	excused := func(why string) bool { return s.truth.meddled && why != "" }
	if state.Primary == "" || state.Operation != nil {
		marked := 0
		for _, b := range state.Backends {
			if b.Rebuild {
				marked++
			}
		}
		if excused(m.lease.why) || marked > 1 && s.synchronous() {
			return "" // no server is known to have all commits, so an operator must decide (S5, S6)
		}
		return "there is no primary: " + m.lease.why
	}
	p := s.server(state.Primary)
	if !p.writable() || p.timeline != state.Timeline {
		return p.name + " is the primary and is none"
	}
	for _, b := range state.Backends {
		v := s.server(b.Name)
		a := s.members[v.host].agent
		if v == p || state.Passive(b.Name) || excused(plan.Report(a.view()).Trouble) {
			continue
		}
		if b.Status != cluster.StatusUp || b.Role != cluster.RoleStandby || !v.standby || v.receiver == nil || v.receiver.from != p {
			return b.Name + " does not follow " + p.name + ": it is " + b.Status.String() + " and " + b.Role.String() +
				"; its agent: " + plan.Next(a.view()).String()
		}
	}
	for _, m := range s.members {
		if m.agent != nil && !m.mayWrite(p.name, p.timeline) {
			return m.name + " holds no lease on " + p.name
		}
		has, a := m.address.until > s.now, state.Address(m.ownAddress())
		if a == nil && m.agent != nil || has != (a != nil && a.Holder == m.name) {
			return m.name + " has the address, or lacks it"
		}
	}
	if why := s.outdatedReason(); why != "" {
		return why
	}
	if s.disks != nil {
		return s.disks.unhealthyReason()
	}
	return s.siteUnhealthyReason()
}

// assertEnd checks at the end of a run that the primary has all acknowledged writes and that the WAL of its
// standbys matches its own.
func (s *sim) assertEnd() {
	p := s.server(s.latest().Primary)
	if p == nil {
		return
	}
	if missing := s.missing(p); len(missing) > 0 {
		s.fail("S6: %s lacks %d acknowledged writes at the end", p.name, len(missing))
	}
	for _, v := range s.servers {
		if v == nil || v == p || v.receiver == nil || v.receiver.from != p {
			continue
		}
		if n := min(len(v.log), len(p.log)); !slices.Equal(v.log[:n], p.log[:n]) {
			s.fail("S6: the log of %s is not that of %s", v.name, p.name)
		}
	}
}
