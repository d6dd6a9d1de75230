package simulation

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog/lease"
)

const (
	reconcileEvery = 100 * time.Millisecond
	reconcileGap   = 5 * time.Millisecond // minimum interval between reconciliations triggered by events
	askEvery       = 1500 * time.Millisecond

	healthRetries = 1
)

// leading is the leader's in-memory state.
type leading struct {
	grantor      *lease.Grantor // nil until the first entry of the leader's own term has been applied
	acceptsSince time.Time      // since when this leader has accepted reports
	reports      map[string]cluster.Reported
	heard        map[string]lastRequest // the latest lease request of each member
	waiting      []request              // requests that wait for the next confirmation round
	round        *round

	asked        map[string]time.Time // when all members were last asked to probe each backend
	proposing    bool
	reconciledAt time.Time
	reconcileDue bool
	why          string // the last value of Decision.Waiting
}

// lastRequest identifies a member's latest lease request.
type lastRequest struct {
	run    int // start count of the member's process
	number uint64
}

// request is a request that waits for a confirmation round. When the round succeeds, f is called with the
// time at which the round began.
type request struct {
	f func(sent time.Time)
}

// round is one confirmation round, in which the leader verifies that a majority still accepts its leadership
// (S1).
type round struct {
	sent    time.Time
	echoes  map[string]bool
	batch   []request
	expired bool
}

func (m *member) beginLeadership(term uint64) {
	m.lease = leading{
		grantor: lease.NewGrantor(m.sim.timers.Lease(), term, m.raft.elected), acceptsSince: m.clock(),
		reports: map[string]cluster.Reported{}, heard: map[string]lastRequest{}, asked: map[string]time.Time{},
	}
	if m.sim.mutant == noWaitAfterElection {
		m.lease.grantor = lease.NewGrantor(m.sim.timers.Lease(), term, m.raft.elected.Add(-time.Hour))
	}
	m.sim.trace("%s: its leadership begins, term %d", m.name, term)
	m.nudge()
	g := m.lease.grantor
	var tick func()
	tick = func() {
		if m.lease.grantor == g {
			m.reconcile()
			m.in(reconcileEvery, tick)
		}
	}
	tick()
	if m.sim.shape.restores || m.sim.shape.maxLoss > 0 {
		m.recordMarks(g, new(cluster.NewCommitClock(m.state, m.clock())))
	}
}

func (m *member) endLeadership() {
	m.lease = leading{}
	m.raft.proposals = nil
}

// request handles a member's request to renew its lease. The request includes the member's report.
func (m *member) request(from *member, run int, number uint64, report cluster.Report, reply func(lease.Grant)) {
	l := &m.lease
	if !m.leads() || l.grantor == nil {
		// this member cannot grant leases now, so the sender retries
		m.send(from.raft.id, func(from *member) { from.in(m.sim.timers.ReportInterval()/8, from.nudge) })
		return
	}
	h := l.heard[from.name]
	if run < h.run || run == h.run && number <= h.number {
		return // a later request has already arrived
	}
	l.heard[from.name] = lastRequest{run, number}
	l.reports[from.name] = cluster.Reported{Report: report, At: m.clock()}
	l.grantor.Acknowledge(from.name, report.BarrierAcknowledged)
	m.reconcileSoon()
	m.serve(func(sent time.Time) {
		if l.grantor == nil || l.heard[from.name] != (lastRequest{run, number}) {
			return
		}
		state, now, g := m.state, m.clock(), l.grantor
		if state.Epoch < report.Epoch {
			return // the leader's state is older than the requesting member's
		}
		m.soon(func() {
			if l.grantor != g || g == nil {
				return
			}
			if grant, err := g.Grant(from.name, state, sent, now); err == nil {
				reply(grant)
			}
		})
	})
}

// serve calls f after a confirmation round that began no earlier than this call has succeeded.
func (m *member) serve(f func(sent time.Time)) {
	l := &m.lease
	if m.sim.mutant == grantWithoutRound {
		f(m.clock())
		return
	}
	if m.sim.mutant == shortageStopsLeases && m.sim.harmless.affects(m.host, noDescriptors) {
		return
	}
	l.waiting = append(l.waiting, request{f})
	if l.round == nil {
		m.beginRound()
	}
}

// beginRound starts a confirmation round by sending a message to every voter.
func (m *member) beginRound() {
	l, id, term := &m.lease, m.raft.id, m.raft.term
	r := &round{sent: m.clock(), echoes: map[string]bool{id: true}, batch: l.waiting}
	l.round, l.waiting = r, nil
	for _, voter := range m.raft.voters() {
		if voter == id {
			continue
		}
		r.echoes[voter] = m.sim.links.echoesItself()
		m.send(voter, func(to *member) {
			if to.raft.term > term {
				return
			}
			to.send(id, func(m *member) { m.echoed(r, voter) })
		})
	}
	m.in(m.sim.timers.Call()*4/5, func() {
		r.expired = true
		m.roundEnds(r)
	})
	m.roundEnds(r)
}

func (m *member) roundEnds(r *round) {
	l := &m.lease
	passed := m.isMajority(func(id string) bool { return r.echoes[id] })
	if l.round != r || !passed && !r.expired {
		return
	}
	l.round = nil
	if passed {
		for _, q := range r.batch {
			q.f(r.sent)
		}
	}
	if len(l.waiting) > 0 && l.round == nil {
		m.beginRound()
	}
}

// confirm verifies that this member is still the leader, and then calls reply with the committed epoch (S3).
// It uses the committed state, because a real leader applies entries as soon as it commits them. The
// simulated delay in applying entries is there to test lease grants.
func (m *member) confirm(reply func(epoch uint64)) {
	if m.leads() && m.lease.grantor != nil {
		m.serve(func(time.Time) { reply(m.sim.states[m.raft.commit].Epoch) })
	}
}

// reconcileSoon schedules a reconciliation because something has changed. It does nothing on a member that is
// not the leader.
func (m *member) reconcileSoon() {
	l := &m.lease
	if l.reconcileDue || l.grantor == nil {
		return
	}
	l.reconcileDue = true
	g := l.grantor
	m.in(max(0, reconcileGap-m.clock().Sub(l.reconciledAt)), func() {
		if l.grantor == g {
			l.reconcileDue = false
			m.reconcile()
		}
	})
}

// reconcile runs failover.Decide once and carries out the decision, as failover.Reconciler does.
func (m *member) reconcile() {
	l := &m.lease
	if l.proposing || l.grantor == nil {
		return
	}
	l.reconciledAt = m.clock()
	in := m.sim.mutant.input(m.input())
	d := m.sim.mutant.decision(in, failover.Decide(in))
	if m.sim.shape.sites != nil || m.sim.shape.defaults || m.sim.shape.harmless { // only these runs replace a synchronous standby whose member still reports
		m.known = m.known.Decided(d, in.Now)
	}
	if l.why != d.Waiting && d.Waiting != "" {
		m.sim.trace("%s: waiting: %s", m.name, d.Waiting)
	}
	l.why = d.Waiting
	for _, b := range d.Probe {
		if at, ok := l.asked[b]; !ok || m.clock().Sub(at) > askEvery {
			l.asked[b] = m.clock()
			m.requestProbes(b)
		}
	}
	m.sim.assertDecision(m, d.Commands)
	m.proposeAll(d.Commands)
}

func (m *member) input() failover.Input {
	l := &m.lease
	m.known = m.known.Hear(m.state, l.reports, l.acceptsSince, m.clock())
	in := failover.Input{
		Now: m.clock(), Since: l.acceptsSince, Known: m.known, Self: m.name,
		State: m.state, Reports: l.reports,
		Backends: m.sim.specs(), Rule: m.sim.shape.rule,
		Mode: failover.ModeManaged, Retries: healthRetries, Interval: m.sim.keys.ProbeInterval, Timeout: m.sim.keys.ProbeTimeout, Lease: m.sim.keys.Lease,
		MaxLoss: m.sim.shape.maxLoss, StartWait: startWait, RestartWait: 2 * time.Second, PromoteWait: 5 * time.Second,
		StopWait: 4 * time.Second, HungAfter: m.sim.keys.HungAfter, Drain: 500 * time.Millisecond, Tolerance: m.sim.keys.Tolerance,
	}
	for _, id := range m.raft.voters() {
		in.Voters = append(in.Voters, name(id))
	}
	slices.Sort(in.Voters)
	if o := m.state.Operation; o.BarrierBegun() {
		in.BarrierPassed, _ = l.grantor.BarrierPassed(o, m.clock())
		in.BarrierPassed = in.BarrierPassed || m.sim.mutant == noBarrier
	}
	return in
}

// proposeAll proposes the commands in order, each after the previous one has been applied. It stops at the
// first error.
func (m *member) proposeAll(all []cluster.Command) {
	l := &m.lease
	if len(all) == 0 {
		return
	}
	g := l.grantor
	l.proposing = true
	m.propose(&all[0], nil, func(_ *cluster.State, err error) {
		if l.grantor != g {
			return
		}
		l.proposing = false
		if err == nil {
			m.proposeAll(all[1:])
		}
		m.reconcileSoon()
	})
}

// requestProbes asks every member to probe a backend immediately.
func (m *member) requestProbes(backend string) {
	for _, to := range m.sim.members {
		m.sim.send(m.host, to.host, func() {
			to.guard(func() { to.probe(m.sim.server(backend), to.nudge) })()
		})
	}
}
