package simulation

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/watchdog/lease"
)

// restoreSeeds is the bit of a seed that makes a restored disk the only fault of the run.
const restoreSeeds = 1 << 61

// restoreDisk takes the last half of a server's WAL away. A primary returns after a power failure of all hosts. A
// standby returns just after the primary has crashed.
func (s *sim) restoreDisk() {
	state, v := s.latest(), s.servers[s.rng.IntN(s.shape.servers)]
	p := s.server(state.Primary)
	if p == nil || state.Timeline != 1 {
		return
	}
	// Only the recorded position can show a standby's loss (see "Restored snapshots" in docs/failover-details.md). That record
	// is outdated if no leader has lasted for a while.
	if mark := state.Marks.Flushed[v.name]; v != p && mark != 0 && mark <= lsn(len(v.log)/2) {
		return
	}
	p.crash()
	v.crash()
	s.trace("server %s: restored", v.name)
	v.log, v.restored = slices.Clone(v.log[:len(v.log)/2]), true
	if v != p {
		return
	}
	for _, m := range s.members {
		m.crash()
		s.after(s.between(time.Second, 2*time.Second), m.restart)
		if other := s.servers[m.host]; other != nil {
			other.crash()
		}
	}
}

// recordMarks records the standbys' WAL positions and the primary's commits while g grants the leases, as the watchdog does.
func (m *member) recordMarks(g *lease.Grantor, commits *cluster.CommitClock) {
	m.in(timing.MarksInterval, func() {
		if m.lease.grantor != g {
			return
		}
		state, connected := m.state, cluster.Reports{}
		for member, r := range m.lease.reports {
			if m.clock().Sub(r.At) < m.sim.timers.Disconnected() {
				connected[member] = r
			}
		}
		marks := cluster.Marks{Lease: m.sim.keys.Lease, Flushed: state.Marks.Flushed}
		if state.Operation == nil {
			marks.Flushed = cluster.Reports(m.lease.reports).Flushed(state, state.Marks.Flushed)
		}
		marks.Commits = commits.Next(state, connected, marks.Flushed, m.clock())
		m.propose(&cluster.Command{Kind: cluster.KindMarks, At: m.clock(), Expect: state.Epoch, Marks: &marks}, nil, func(*cluster.State, error) {})
		m.recordMarks(g, commits)
	})
}

func (v *server) extent() *cluster.WALExtent {
	return &cluster.WALExtent{SystemID: v.system, Timeline: v.timeline, History: v.history, Low: v.end(), High: v.end()}
}

// compare compares the WAL of the last primary with the reports that the leader has. Unlike the real agent it does so
// at every opportunity, so that all runs check for false alarms.
func (a *agent) compare() cluster.Comparison {
	s, leader := a.m.sim, a.m.sim.leader()
	if s.disks != nil || a.m.state.LastPrimary() != a.v.name || leader == nil || a.m.state.Epoch < leader.state.Epoch {
		return cluster.Comparison{Pending: s.shape.restores}
	}
	c := plan.Compare(a.m.state, a.v.extent(), leader.lease.reports, nil)
	if c.Ahead != "" && !a.v.restored {
		s.fail("S6: %s is taken for a restored server, because of %s", a.v.name, c.Ahead)
	}
	c.Pending = c.Pending && s.shape.restores
	return c
}
