package simulation

import (
	"errors"
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog/lease"
)

// member models one pgproxy process.
type member struct {
	process
	name         string
	raft         raft
	lease        leading // valid only while this member is the leader
	grant        pending
	state        *cluster.State
	holder       lease.Holder
	since        time.Time // when the process started
	firstLeader  time.Time // when it first got a lease; zero until then
	primarySince time.Time // when this member learned of the current primary
	known        failover.Known

	requests uint64
	nudged   bool
	probes   map[string]*lastProbe
	sync     syncWatch
	paths    []cluster.BlockageWatch // the checks of each host's members' port under a harmless condition

	client              client
	barrierAcknowledged uint64  // ID of the last operation for which the server connections were closed
	agent               *agent  // nil on a witness
	keeper              *keeper // nil unless the host has a DRBD disk
	address             address
	wipes               int
}

// syncWatch holds a member's observations of the primary's synchronous replication.
type syncWatch struct {
	cluster.SyncWatch
	primary  string
	timeline uint32
}

// pending is a lease grant whose epoch the member has not applied yet.
type pending struct {
	grant lease.Grant
	asked time.Time
}

// lastProbe holds a member's latest probe results for one server.
type lastProbe struct {
	result cluster.ProbeResult
	at     time.Time
	number uint64 // sequence number of the last completed probe; older results are ignored
	asked  uint64
	failed time.Duration // true time of the last failed probe

	answered time.Time // when the last response arrived, even if it came after the timeout
	waits    time.Time // start of the first probe since the last response; zero if there is none
	unheard  time.Time // when the first packet was sent that the host did not acknowledge
	// heard is how long before the time answered the standby last received a message from its primary. It is
	// 0 if the server was not streaming.
	heard time.Duration

	blockage cluster.BlockageWatch
}

// evidence returns the timing evidence that accompanies the last probe result. A host's kernel acknowledges
// packets as long as the host has power and the links work.
func (g *lastProbe) evidence(m *member, v *server) cluster.Evidence {
	now := m.clock()
	if m.sim.acknowledges(m, v) {
		g.unheard = time.Time{}
	}
	since := func(t time.Time) time.Duration {
		if t.IsZero() {
			return 0
		}
		return max(now.Sub(t), 1)
	}
	e := cluster.Evidence{Answered: since(g.answered), Unanswered: since(g.waits), Unacknowledged: since(g.unheard)}
	if g.heard > 0 {
		e.Heard = g.heard + since(g.answered)
	}
	return e
}

// acknowledges reports whether the kernel of the server's host acknowledges packets from the member.
func (s *sim) acknowledges(m *member, v *server) bool {
	return v.powered && s.net.reaches(m.host, v.host) && s.net.reaches(v.host, m.host)
}

func newMember(s *sim, host int) *member {
	m := &member{name: fmt.Sprintf("h%d", host+1)}
	m.sim, m.host = s, host
	m.rate = 990 + s.rng.Int64N(21)
	m.offset = s.between(0, s.shape.skew)
	m.raft.id = newID(m.name, 0)
	if s.servers[host] != nil {
		m.agent = newAgent(m, s.servers[host])
		if s.disks != nil {
			m.keeper = newKeeper(m)
		}
	}
	return m
}

// start starts the member's process from the state on its disk.
func (m *member) start() {
	s := m.sim
	m.up, m.paused, m.pending = true, false, nil
	m.run++
	m.since, m.firstLeader = m.clock(), time.Time{}
	m.lease, m.holder, m.grant, m.barrierAcknowledged, m.nudged = leading{}, lease.Holder{}, pending{}, 0, false
	m.probes, m.sync = map[string]*lastProbe{}, syncWatch{}
	m.client, m.paths = client{}, make([]cluster.BlockageWatch, len(s.members))
	m.startRaft()
	m.state, m.primarySince = s.states[m.raft.applied], m.clock()
	m.known = failover.Known{}.Learn(&cluster.State{}, m.state, m.clock())
	m.every(s.timers.ReportInterval(), m.renew)
	m.startAddress()
	m.everyServer(func(v *server) {
		m.in(s.between(0, s.keys.ProbeInterval), func() {
			m.probe(v, nil)
			m.every(s.keys.ProbeInterval, func() { m.probe(v, nil) })
		})
	})
	if m.keeper != nil {
		m.keeper.start()
	}
	if m.agent != nil {
		m.agent.start()
		m.startClient()
	}
}

// crash kills the member's process.
func (m *member) crash() {
	if !m.up {
		return
	}
	m.sim.trace("%s: pgproxy crashed", m.name)
	m.raft.snapshot = int(m.sim.between(time.Duration(m.raft.snapshot), time.Duration(m.raft.applied+1)))
	m.up, m.paused, m.pending = false, false, nil
	m.lease = leading{}
	if m.agent != nil {
		m.agent.crash()
	}
}

func (m *member) restart() {
	if !m.up {
		m.sim.trace("%s: pgproxy started", m.name)
		m.start()
	}
}

// wipe erases the disk of a member whose process is not running.
func (m *member) wipe() {
	m.sim.trace("%s: disk wiped", m.name)
	m.sim.truth.count["members wiped"]++
	m.wipes++
	if m.sim.mutant == wipedVoterVotes {
		m.raft.disk = disk{id: m.raft.id, log: m.sim.committed[:1:1]}
		return
	}
	m.raft.disk = disk{id: newID(m.name, m.wipes)}
}

// applied makes state the member's current cluster state. The member does not see any intermediate states.
func (m *member) applied(state *cluster.State) {
	if state == m.state {
		return
	}
	if state.Primary != m.state.Primary || state.Timeline != m.state.Timeline {
		m.primarySince = m.clock()
	}
	m.known = m.known.Learn(m.state, state, m.clock())
	m.state = state
	if m.sim.mutant != acknowledgeEarly && m.sim.mutant != leaseNamesTimeline {
		m.holder = m.holder.Apply(state)
	}
	if p := m.grant; p.grant.Epoch != 0 && state.Epoch >= p.grant.Epoch {
		m.granted(p.grant, p.asked)
	}
	if o := state.Operation; o.BarrierBegun() && m.barrierAcknowledged != o.ID {
		m.soon(func() { m.closeConnections(o.ID) })
	}
	m.keepAddress()
	m.reconcileSoon()
	if m.agent != nil {
		m.agent.inspectSoon()
	}
}

// closeConnections closes the member's connections to the old primary and reports that to the leader.
func (m *member) closeConnections(id uint64) {
	m.client.generation++
	m.client.running = 0
	m.barrierAcknowledged = id
	m.nudge()
}

// nudge schedules an immediate lease request, which also delivers the member's report.
func (m *member) nudge() {
	if m.nudged {
		return
	}
	m.nudged = true
	m.in(time.Millisecond, func() {
		m.nudged = false
		m.renew()
	})
}

// renew asks the leader for a lease.
func (m *member) renew() {
	if m.raft.leader == "" {
		return
	}
	report := m.report()
	m.requests++
	asked, number, run, id := m.clock(), m.requests, m.run, m.raft.id
	m.soon(func() {
		m.send(m.raft.leader, func(leader *member) {
			leader.request(m, run, number, report, func(g lease.Grant) {
				leader.send(id, func(m *member) {
					if m.run == run {
						m.soon(func() { m.granted(g, asked) })
					}
				})
			})
		})
	})
}

func (m *member) granted(g lease.Grant, asked time.Time) {
	if m.sim.mutant == countFromReceipt {
		asked = m.clock()
	}
	if m.sim.mutant == takeUnapplied && g.Primary != "" {
		s := *m.state
		s.Epoch, s.Primary, s.Timeline, s.Operation = max(s.Epoch, g.Epoch), g.Primary, g.Timeline, nil
		m.holder = lease.Holder{}.Accept(g, asked, &s)
		return
	}
	if m.sim.mutant == leaseNamesTimeline && g.Primary == "" {
		return // the timeline has not changed, so this mutant keeps its lease
	}
	if m.firstLeader.IsZero() {
		m.firstLeader = m.clock()
	}
	before := m.holder
	m.holder = m.holder.Accept(g, asked, m.state)
	m.grant = pending{}
	if m.state.Epoch < g.Epoch {
		m.grant = pending{g, asked}
	}
	if was, _ := before.Primary(); was == "" && m.holder != before {
		if now, timeline := m.holder.Primary(); now != "" {
			m.sim.trace("%s: holds a lease on %s, timeline %d", m.name, now, timeline)
		}
	}
}

// seeSync records what a probe of the primary returned about its synchronous replication.
func (m *member) seeSync(v *server, o cluster.ProbeResult, standbys []cluster.SyncStandby) {
	if m.sync.primary != v.name || m.sync.timeline != o.Timeline {
		m.sync = syncWatch{primary: v.name, timeline: o.Timeline}
	}
	names, err := cluster.ParseSyncNames(o.SyncNames)
	if err != nil {
		panic(err)
	}
	m.sync.SyncWatch = m.sync.Next(names, o.LSN, standbys)
}

// mayWrite reports whether the member currently holds a lease for the given backend and timeline.
func (m *member) mayWrite(backend string, timeline uint32) bool {
	return m.clock().Before(m.holder.Until(backend, timeline))
}

func (m *member) report() cluster.Report {
	now := m.clock()
	r := cluster.Report{
		Member: m.name, Witness: m.agent == nil, Format: cluster.Format, Up: now.Sub(m.since), Epoch: m.state.Epoch,
		BarrierAcknowledged: m.barrierAcknowledged,
		Links:               []cluster.Link{{Address: m.ownAddress(), Carrier: m.sim.links.carrier(m.host), Gateway: true}},
		MemberLinks:         m.sim.links.report(m.host),
	}
	if r.Leaderless = r.Up; !m.firstLeader.IsZero() {
		r.Leaderless = m.firstLeader.Sub(m.since)
	}
	if m.sim.mutant != labelsIgnored {
		r.Site = m.sim.siteOf(m.host)
	}
	m.everyServer(func(v *server) {
		if g := m.probes[v.name]; g != nil && !g.at.IsZero() {
			out := g.result
			out.Age = now.Sub(g.at)
			if v.name == m.state.Primary && out.Age+out.Took > now.Sub(m.primarySince) {
				return
			}
			if out.Evidence = g.evidence(m, v); m.sync.primary == v.name && m.sync.timeline == out.Timeline {
				view := m.sync.View()
				out.Sync = &view
			}
			r.Probes = append(r.Probes, out)
		}
	})
	m.reportBlockage(&r)
	m.reportCondition(&r)
	if m.agent != nil {
		r.Local = m.agent.report()
		r.Drained = m.client.drained(m.state.Operation)
	}
	return r
}

func (m *member) everyServer(f func(*server)) {
	for _, v := range m.sim.servers {
		if v != nil {
			f(v)
		}
	}
}

var (
	errTimeout = errors.New("timeout")
	errRefused = errors.New("connection refused")
	errSkipped = errors.New("probe not possible")
)

// probe probes a server. If then is not nil, it is called when the probe completes or times out.
func (m *member) probe(v *server, then func()) {
	g := m.probes[v.name]
	if g == nil {
		g = &lastProbe{}
		m.probes[v.name] = g
	}
	g.asked++
	number, asked, run := g.asked, m.clock(), m.run
	if m.skipsProbe(v) { // The result keeps the last verdict, as in package health.
		g.number, g.at = number, asked
		g.result = cluster.ProbeResult{
			Backend: v.name, Address: v.name, Seen: g.result.Seen, Alive: g.result.Alive, Failures: g.result.Failures, Error: errSkipped.Error(),
		}
		if then != nil {
			then()
		}
		return
	}
	if g.waits.IsZero() {
		g.waits = asked
	}
	if g.unheard.IsZero() && !m.sim.acknowledges(m, v) {
		g.unheard = asked
	}
	end := func(o cluster.ProbeResult) {
		if g.number >= number {
			return
		}
		g.number, g.at = number, m.clock()
		o.Backend, o.Address, o.Took = v.name, v.name, g.at.Sub(asked)
		o.Seen = o.Alive || g.result.Seen
		if !o.Alive {
			o.Failures = g.result.Failures + 1
			g.failed = m.sim.now
		}
		changed := o.Alive != g.result.Alive || o.Role != g.result.Role || o.Timeline != g.result.Timeline
		g.result = o
		m.checkPath(g, v, asked)
		if then != nil {
			then()
		} else if changed {
			m.nudge()
		}
	}
	m.sim.carry(m.host, v.host, func() {
		v.handleProbe(func(o cluster.ProbeResult, standbys []cluster.SyncStandby) {
			m.sim.carry(v.host, m.host, func() {
				m.guard(func() {
					if m.run == run && o.Alive {
						g.answered, g.waits = m.clock(), time.Time{}
						g.heard = o.Evidence.Heard
					}
					if m.run == run && m.clock().Sub(asked) < m.sim.keys.ProbeTimeout {
						if o.Role == cluster.RolePrimary && m.state.Primary == v.name {
							m.seeSync(v, o, standbys)
						}
						end(o)
					}
				})()
			})
		})
	})
	m.in(m.sim.keys.ProbeTimeout, func() { end(cluster.ProbeResult{Error: errTimeout.Error()}) })
}
