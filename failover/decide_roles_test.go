package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestBackendsAreMarkedDown(t *testing.T) {
	standby, primary := stepScene{}.stopped("h2"), stepScene{}.stopped("h1")
	checkStepCommands(t, markBackendsDown, []stepCase[string]{
		{"a standby has stopped", standby, "set status h2 down"},
		{"all servers run", nil, ""},
		{"it was given up by a downgrade", standby.forsaken("h2"), ""},
		{"it is kept for its commits", standby.problem(cluster.ProblemCommitsKept, "h2"), ""},
		{"pgproxy restarts it", standby.state(func(s *cluster.State) { s.Restart = &cluster.Restart{Standby: "h2"} }), ""},
		{"it is the passive DRBD host", standby.onDisk(), ""},
		{"the primary is about to be replaced", primary, ""},
		{"the primary is kept stopped because it has lost WAL", primary.restoredPrimary(), ""},
		{"failover is off", primary.state(func(s *cluster.State) { s.FailoverOff = true }), "set status h1 down"},
		{"the primary fails before a switchover has stopped it", primary.during(cluster.Switchover, cluster.PhaseDrain), "set status h1 down"},
	})
}

func TestPlannedStopIsNoFailure(t *testing.T) {
	stopping := stepScene{}.during(cluster.Switchover, cluster.PhaseStop).stopped("h1")
	after := func(kind cluster.OperationKind, from string, ago time.Duration) stepScene {
		return stepScene{}.recorded("h2 up unknown").stopped("h2").state(func(s *cluster.State) {
			s.Changes = []cluster.Change{{Kind: kind, From: from, To: "h1", At: testStart.Add(-ago)}}
		})
	}
	checkStepCommands(t, markBackendsDown, []stepCase[string]{
		{"a switchover has stopped the primary", stopping, "set status h1 down as planned"},
		{"its agent does not report", stopping.agent("h1"), "set status h1 down"},
		{"it was killed", stopping.agent("h1 stopped postmaster=killed"), "set status h1 down"},
		{"it hangs", stopping.probe("h1 silent=9").agent("h1 hung frozen=9"), "set status h1 down"},
		{"the stop has not been ordered yet", stopping.during(cluster.Switchover, cluster.PhaseBarrier), "set status h1 down"},
		{"the operation is a failover", stopping.during(cluster.Failover, cluster.PhaseDetach), "set status h1 down"},
		{"the stop is noticed after the switchover", after(cluster.Switchover, "h2", time.Second), "set status h2 down as planned"},
		{"the last change was a failover", after(cluster.Failover, "h2", time.Second), "set status h2 down"},
		{"the last switchover stopped another server", after(cluster.Switchover, "h3", time.Second), "set status h2 down"},
		{"its status has changed since the switchover", after(cluster.Switchover, "h2", 2*time.Hour), "set status h2 down"},
		{"the primary has never changed", stepScene{}.recorded("h2 up unknown").stopped("h2"), "set status h2 down"},
	})
}

func TestDemotedPrimaryIsCleared(t *testing.T) {
	demoted := stepScene{}.runs("h1 standby")
	resumed := demoted.input(func(in *Input) { in.Known.Resumed = in.Now.Add(-time.Second) })
	checkStepCommands(t, clearDemotedPrimary, []stepCase[string]{
		{"the primary runs as a standby", demoted, "clear primary"},
		{"it runs as a primary", nil, ""},
		{"it is fenced and about to resume", demoted.agent("h1 standby fenced").input(func(in *Input) { in.Known.Fenced = in.Now }), ""},
		{"the probe ran while it was fenced", resumed.probe("h1 standby age=2").agent("h1 primary"), ""},
		{"the fence has ended, but it is still a standby", resumed.probe("h1 standby age=2"), "clear primary"},
		{"the probe ran after the fence", resumed.agent("h1 primary"), "clear primary"},
	})
}

func TestPrimaryWithOtherDataIsCleared(t *testing.T) {
	older := stepScene{}.runs("h1 primary tl=1")
	checkStepCommands(t, clearPrimaryWithOtherData, []stepCase[string]{
		{"the primary is on an older timeline", older, "clear primary, wait"},
		{"it does not respond", older.stopped("h1"), ""},
		{"it is a standby", older.runs("h1 standby tl=1"), ""},
		{"a switchover is under way", older.during(cluster.Switchover, cluster.PhaseDrain), ""},
	})
}

func TestNewTimelineIsAdopted(t *testing.T) {
	checkStepCommands(t, adoptNewTimeline, []stepCase[string]{
		{"the primary was promoted again", stepScene{}.runs("h1 primary tl=3"), "adopt primary h1"},
		{"it follows another primary", stepScene{}.runs("h1 standby tl=3"), ""},
		{"it is on an older timeline", stepScene{}.runs("h1 primary tl=1"), ""},
	})
}

func TestFormerPrimaryIsAdopted(t *testing.T) {
	back := stepScene{}.noPrimary()
	rival := back.mode(ModeExternal).runs("h2 primary tl=3")
	checkStepCommands(t, adoptFormerPrimary, []stepCase[string]{
		{"the former primary is back", back, "adopt primary h1"},
		{"there is a primary", nil, ""},
		{"a failover is under way", back.during(cluster.Failover, cluster.PhaseDetach), ""},
		{"it is detached", back.recorded("h1 detached"), ""},
		{"it has lost WAL", back.restoredPrimary(), ""},
		{"it is a standby", back.runs("h1 standby"), ""},
		{"it is on an older timeline", back.runs("h1 primary tl=1"), ""},
		{"a standby follows it, and not a newer primary", rival, "adopt primary h1"},
		{"the standby follows the newer primary", rival.runs("h3 standby tl=3"), "wait"},
		{"no other tool promotes", rival.mode(ModeManaged), "wait"},
		{"both primaries are on the standby's timeline", rival.runs("h1 primary tl=3").runs("h3 standby tl=3"), "wait"},
	})
}

func TestFirstPrimaryIsAdopted(t *testing.T) {
	fresh := stepScene{}.newCluster()
	starting := fresh.runs("h2 starting").statusFor("h2", time.Second)
	checkStepCommands(t, adoptFirstPrimary, []stepCase[string]{
		{"one server is a primary", fresh, "adopt primary h1"},
		{"a primary is recorded", stepScene{}.recorded("h1 down"), ""},
		{"a former primary is recorded", stepScene{}.noPrimary(), ""},
		{"a server is down", fresh.stopped("h2"), "adopt primary h1"},
		{"a server has missed one probe", fresh.probe("h2 dead=1"), "wait"},
		{"a server is starting", starting, "wait"},
		{"it has been starting for start_wait", starting.statusFor("h2", time.Minute), "adopt primary h1"},
		{"a new server is down", starting.stopped("h2"), "adopt primary h1"},
		{"a new server is ready", starting.runs("h2 standby"), "adopt primary h1"},
		{"a standby is of another cluster", fresh.runs("h2 standby sys=8"), "wait"},
		{"a standby is on a newer timeline", fresh.runs("h2 standby tl=3"), "wait"},
		{"an unready server was last seen on a newer timeline", fresh.stopped("h2").probeDetail("h2", func(v *cluster.ProbeResult) { v.Timeline = 3 }), "adopt primary h1"},
	})
}

func TestFalsePrimaryIsQuarantined(t *testing.T) {
	const quarantined, rebuilt = "set role h2 unknown, set status h2 quarantine", ", mark rebuild h2"
	second := stepScene{}.runs("h2 primary")
	earlierTerm := func(primary string) stepScene {
		return stepScene{}.runs("h2 primary tl=1").state(func(s *cluster.State) {
			s.PrimaryTerms = []cluster.PrimaryTerm{{Timeline: 1, Backend: primary}, {Timeline: 2, Backend: "h1"}}
		})
	}
	unrecordedTerm := second.state(func(s *cluster.State) { s.PrimaryTerms = nil })
	noWAL := stepScene{}.mode(ModeExternal).probe("h1 primary no-wal origin=1").agent("h2")
	checkStepCommands(t, quarantineFalsePrimaries, []stepCase[string]{
		{"a second primary is on the cluster's timeline", second, quarantined + rebuilt},
		{"the timeline's primary is not recorded", unrecordedTerm, quarantined + rebuilt},
		{"the cluster has never had a primary", second.newCluster(), ""},
		{"the former primary is stopped", second.noPrimary().stopped("h1"), quarantined + rebuilt},
		{"its agent has seen it stop since", second.agent("h2 stopped"), ""},
		{"it is being promoted", second.during(cluster.Failover, cluster.PhasePromote).stopped("h1"), ""},
		{"another standby is being promoted", second.during(cluster.Failover, cluster.PhasePromote).stopped("h1").runs("h3 primary tl=3"), "set role h3 unknown, set status h3 quarantine"},
		{"a switchover has yet to stop the old primary", stepScene{}.during(cluster.Switchover, cluster.PhaseStop), ""},
		{"a failover replaces the old primary", stepScene{}.during(cluster.Failover, cluster.PhaseDetach), "set status h1 quarantine"},
		{"it is the passive DRBD host", stepScene{}.onDisk().runs("h2 primary"), ""},
		{"it is on a newer timeline", second.runs("h2 primary tl=3"), quarantined},
		{"it was the primary of its older timeline", earlierTerm("h2"), quarantined},
		{"another server was the primary of that timeline", earlierTerm("h3"), quarantined + rebuilt},
		{"it is of another cluster", second.runs("h2 primary sys=8"), quarantined},
		{"another tool manages the servers", second.mode(ModeExternal), quarantined},
		{"Patroni has another leader", second.mode(ModePatroni), quarantined},
		{"Patroni has no leader yet", second.mode(ModePatroni).noPrimary().stopped("h1"), "set role h2 unknown, set status h2 waiting"},
		{"it provides no WAL positions", noWAL.probe("h2 primary no-wal"), "set status h2 quarantine"},
		{"it provides none, and is the primary's own server", noWAL.probe("h2 primary no-wal origin=1"), "set role h2 unknown, set status h2 waiting"},
	})
}

func TestDivergedTimelineIsMarked(t *testing.T) {
	healthy := stepScene{}.state(func(s *cluster.State) { s.History = []cluster.Fork{{Timeline: 1, End: 50}} })
	diverged := healthy.agent("h2 stopped forked=40")
	checkStepCommands(t, markDivergedTimelines, []stepCase[string]{
		{"the timeline of a server began elsewhere", diverged, "mark rebuild h2"},
		{"it began at the cluster's fork", healthy.agent("h2 stopped forked=50"), ""},
		{"another tool manages the servers", diverged.mode(ModeExternal), ""},
		{"there is no primary", diverged.noPrimary(), ""},
		{"its agent does not report", diverged.agent("h2"), ""},
		{"the server was a primary of this timeline", healthy.agent("h2 stopped was-primary"), "mark rebuild h2"},
		{"it was a primary of an older timeline", healthy.agent("h2 stopped was-primary tl=1"), ""},
		{"it is being rewound", healthy.agent("h2 busy was-primary task=" + cluster.TaskRewind), ""},
		{"it is the primary", healthy.agent("h1 primary was-primary"), ""},
		{"it is the passive DRBD host", healthy.onDisk().agent("h2 stopped was-primary"), ""},
	})
}

func TestStandbyAheadIsQuarantined(t *testing.T) {
	ahead := stepScene{}.runs("h3 standby tl=3")
	checkStepCommands(t, quarantineStandbysAhead, []stepCase[string]{
		{"a standby is on a newer timeline", ahead, "set status h3 quarantine"},
		{"it follows the server that is being promoted", ahead.during(cluster.Failover, cluster.PhasePromote), ""},
		{"no timeline is recorded", ahead.newCluster(), ""},
		{"the server is a primary", ahead.runs("h3 primary tl=3"), ""},
	})
}

func TestPrimaryIsMarkedUp(t *testing.T) {
	down := stepScene{}.recorded("h1 down")
	checkStepCommands(t, markPrimaryUp, []stepCase[string]{
		{"the primary responds again", down, "set status h1 up"},
		{"it responds as a standby", down.runs("h1 standby"), ""},
	})
}

func TestStandbyIsMarkedUp(t *testing.T) {
	const up = "set status h2 up"
	back := stepScene{}.recorded("h2 down")
	idle := back.probe("h1 primary at=100").probe("h2 standby idle at=100")
	external, kept := idle.mode(ModeExternal), back.noPrimary().problem(cluster.ProblemCommitsKept, "h2")
	fresh := stepScene{}.newCluster().stopped("h3")
	checkStepCommands(t, markStandbysUp, []stepCase[string]{
		{"a standby streams again", back, up},
		{"it is of another cluster", back.runs("h2 standby sys=8"), ""},
		{"another server is of another cluster", back.runs("h3 standby sys=8"), up},
		{"it is on a newer timeline", back.noPrimary().runs("h2 standby tl=3"), ""},
		{"it replays a restored backup", back.agent("h2 standby replaying"), ""},
		{"its agent does not report", back.agent("h2"), up},
		{"it needs a rebuild", back.recorded("h2 quarantine rebuild"), ""},
		{"pgproxy restarts it", back.state(func(s *cluster.State) { s.Restart = &cluster.Restart{Standby: "h2"} }), ""},
		{"an operator reads its kept commits", kept.probe("h2 standby idle"), ""},
		{"it had kept commits, but streams now", kept, up},
		{"it does not stream", idle, ""},
		{"there is no primary to stream from", idle.noPrimary(), up},
		{"it has no agent, and may use the archive", idle.recorded("h2 down alone"), up},
		{"another tool manages it, and it may use the archive", external, up},
		{"it has more WAL than the primary", external.probe("h2 standby idle at=200"), ""},
		{"that WAL is of an older timeline", external.probe("h2 standby idle at=200 tl=1"), up},
		{"the primary's position is outdated", external.probe("h2 standby idle at=200").probe("h1 refused last=100").
			probeDetail("h1", func(v *cluster.ProbeResult) { v.Timeline = 2 }), up},
		{"the servers of a new cluster agree", fresh, "set role h2 standby, " + up},
		{"their system identifiers differ", fresh.runs("h1 primary sys=8"), ""},
	})
}
