package failover

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestRebuildBegins(t *testing.T) {
	marked, wanted := stepScene{}.recorded("h2 quarantine rebuild"), stepScene{}.agent("h2 standby wants-rebuild")
	secondAfterUpgrade := marked.recorded("h3 recovering rebuild").state(func(s *cluster.State) {
		s.Upgrade = &cluster.Upgrade{Old: &cluster.OldVersion{Standby: "h3"}}
	})
	checkStepCommands(t, beginRebuilds, []stepCase[string]{
		{"a server is marked", marked, "recover h2"},
		{"another tool manages the servers", marked.mode(ModeExternal), ""},
		{"the primary is down", marked.recorded("h1 down"), ""},
		{"its agent does not report", marked.agent("h2"), ""},
		{"a downgrade has given it up", marked.forsaken("h2"), ""},
		{"another standby is rebuilt first after an upgrade", secondAfterUpgrade, ""},
		{"its agent asks not to wait for that standby", secondAfterUpgrade.agent("h2 standby wants-rebuild"), ""},
		{"an agent asks for a rebuild", wanted, "recover h2"},
		{"it refers to a rebuild that has ended", wanted.agentDetail("h2", func(l *cluster.Local) { l.Recovery = 5 }), ""},
		{"the primary's agent asks", stepScene{}.agent("h1 primary wants-rebuild"), ""},
	})
}

func TestTimelineHistoryIsRecorded(t *testing.T) {
	reported := stepScene{}.agent("h1 primary forked=50")
	checkStepCommands(t, recordTimelineHistory, []stepCase[string]{
		{"the primary's agent reports the history", reported, "adopt primary h1"},
		{"a switchover is under way", reported.during(cluster.Switchover, cluster.PhaseDrain), ""},
		{"the primary is down", reported.recorded("h1 down"), ""},
		{"it runs as a standby", reported.agent("h1 standby forked=50"), ""},
	})
}

func TestRebuildEnds(t *testing.T) {
	rebuilding := stepScene{}.recorded("h2 recovering unknown")
	rebuilt, failed, fallsBack := rebuilding.agent("h2 standby rebuilt"), rebuilding.agent("h2 stopped trouble"), rebuilding.agent("h2 stopped wants-rebuild")
	checkStepCommands(t, finishRebuilds, []stepCase[string]{
		{"the rebuilt server streams", rebuilt, "recovered h2"},
		{"its agent does not report", rebuilt.agent("h2"), ""},
		{"the report is of an earlier rebuild", rebuilt.agentDetail("h2", func(l *cluster.Local) { l.Recovery-- }), ""},
		{"it streams with its old data", rebuilt.agentDetail("h2", func(l *cluster.Local) { l.Rebuilt = false }), ""},
		{"it still replays a restored backup", rebuilding.agent("h2 standby rebuilt replaying"), ""},
		{"it does not stream", rebuilt.probe("h2 standby idle"), ""},
		{"it is of another cluster", rebuilt.probe("h2 standby sys=8"), ""},
		{"the rebuild has failed", failed, "recovery failed h2"},
		{"the next attempt runs", failed.agent("h2 busy trouble task=rebuild"), ""},
		{"the agent has not begun the next attempt, and has no error", failed.agentDetail("h2", func(l *cluster.Local) { l.Trouble = "" }).
			state(func(s *cluster.State) { s.Backends[1].Recovery.Failed = "too little space" }), ""},
		{"a later step has failed", rebuilding.stopped("h2").agent("h2 stopped trouble rebuilt"), ""},
		{"the agent asks for pg_basebackup", fallsBack, "recover h2 from the primary"},
		{"that is recorded already", fallsBack.state(func(s *cluster.State) { s.Backends[1].Recovery.FromPrimary = true }), ""},
		{"there is no primary to copy from", fallsBack.noPrimary(), ""},
	})
}

func TestFormatLevelIsRaised(t *testing.T) {
	old := stepScene{}.state(func(s *cluster.State) { s.Format-- })
	checkStepRule(t, func(p *pass) bool { raiseFormat(p); return p.state.Format == cluster.Format }, []stepCase[bool]{
		{"all voters can read the level", old, true},
		{"one cannot", old.report("m3", func(r *cluster.Reported) { r.Format-- }), false},
		{"one is unreachable", old.unreachable("m3"), false},
		{"the voters are not known yet", old.input(func(in *Input) { in.Voters = nil }), false},
	})
}
