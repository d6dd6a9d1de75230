package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// flushedUpTo records how much WAL h2 has flushed and replayed.
func (s stepScene) flushedUpTo(end cluster.LSN) stepScene {
	return s.state(func(s *cluster.State) {
		s.Marks = cluster.Marks{Replicated: end, Flushed: map[string]cluster.LSN{"h2": end}}
	})
}

func TestRestoredPrimaryIsQuarantined(t *testing.T) {
	byAgent := stepScene{}.flushedUpTo(500).probe("h1 refused").agent("h1 stopped ahead=h3")
	byProbe := stepScene{}.flushedUpTo(500).probe("h1 primary origin=100 at=200")
	checkStepRule(t, func(p *pass) string {
		if quarantineRestoredPrimary(p); len(p.commands) == 0 {
			return p.waiting
		}
		c := p.commands[0]
		if c.Forced {
			return "overwritten, behind " + c.Cause.Standby
		}
		return "behind " + c.Cause.Standby
	}, []stepCase[string]{
		{"the agent has found a standby with more WAL", byAgent, "behind h3"},
		{"that standby's data has been given up", byAgent.recorded("h3 quarantine rebuild"), ""},
		{"another tool manages the servers", byAgent.mode(ModeExternal), ""},
		{"the primary has written since", byAgent.probe("h1 primary at=600"), "behind h3"},
		{"a probe shows that the primary started with less WAL", byProbe, "behind h2"},
		{"its agent does not report", byProbe.agent("h1"), "behind h2"},
		{"its agent names another standby", byProbe.agent("h1 primary ahead=h3"), "behind h2"},
		{"its new WAL has passed the standby's", byProbe.probe("h1 primary origin=100 at=600"), "overwritten, behind h2"},
		{"the cluster has never had a primary", stepScene{}.newCluster(), ""},
	})
}

func TestRestoredCandidatesAreRemoved(t *testing.T) {
	failover := stepScene{}.during(cluster.Failover, cluster.PhaseDetach).stopped("h1")
	restored := failover.flushedUpTo(500).agent("h2 standby files=100")
	overwritten := func(s *cluster.State) { s.Overwritten = true }
	type result struct {
		candidates int
		why        cause.Code
	}
	checkStepRule(t, func(p *pass) result {
		var reported []candidate
		for _, name := range []string{"h2", "h3"} {
			reported = append(reported, candidate{name: name, timeline: 2, end: p.agentReport(p.state.Backend(name)).End})
		}
		rest, why := p.withoutRestored(reported, "h1")
		if why != nil {
			return result{why: why.Code}
		}
		return result{candidates: len(rest)}
	}, []stepCase[result]{
		{"a standby has lost WAL", restored, result{candidates: 1}},
		{"it still has the most WAL", restored.agent("h3 standby end=50"), result{why: cause.LostFlushedWAL}},
		{"it is the synchronous standby", restored.state(func(s *cluster.State) {
			s.Sync = cluster.Sync{Method: cluster.SyncFirst, Num: 1, Listed: 1, Standbys: []string{"h2"}}
		}), result{why: cause.LostFlushedWAL}},
		{"the primary has lost WAL", failover.restoredPrimary(), result{candidates: 2}},
		{"it has also overwritten the standbys' WAL", failover.restoredPrimary().state(overwritten), result{why: cause.StandbysDamaged}},
		{"the mark of that primary has been canceled", failover.state(overwritten), result{candidates: 2}},
	})
}

func TestUncheckedRestartMayHaveLostData(t *testing.T) {
	blind := stepScene{}.probe("h1 primary origin=1").agentDetail("h1", func(l *cluster.Local) { l.Comparison.Blind = true })
	checkStepRule(t, func(p *pass) bool {
		return p.whyLossUnknown(&cluster.Outage{Since: testStart.Add(-time.Minute)}) != nil
	}, []stepCase[bool]{
		{"the primary has restarted without a comparison", blind, true},
		{"that was before the outage", blind.probeDetail("h1", func(v *cluster.ProbeResult) { v.PostmasterAt = testStart.Add(-time.Hour) }), false},
		{"it was compared with a standby", blind.agent("h1 primary"), false},
		{"its agent does not report", blind.agent("h1"), false},
	})
}
