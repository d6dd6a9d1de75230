package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// standbyAccepted records promote --accept-loss for a streaming standby of the DRBD disk.
func (s stepScene) standbyAccepted(name string) stepScene {
	return s.state(func(s *cluster.State) { s.Disk.Standby = name })
}

// diskBehind records that the disk of h2 lacks commits.
func (s stepScene) diskBehind() stepScene {
	return s.state(func(s *cluster.State) { s.Disk.Current = []string{"h1"} })
}

func TestWhenDiskMoves(t *testing.T) {
	lost := stepScene{}.onDisk().recorded("h1 down").stopped("h1")
	justLost := lost.statusFor("h1", 2*time.Second)
	hung := justLost.probe("h1 silent=9").agent("h1 hung frozen=9")
	young := func(r *cluster.Reported) { r.Up = time.Second }
	booting := justLost.agent("h1").probe("h1 refused unseen").report("", young)
	checkStepRule(t, func(p *pass) bool { return p.whyNotMoved(p.state.Backend("h1"), p.state.Backend("h2")) == "" }, []stepCase[bool]{
		{"the server has not started again", lost, true},
		{"its agent is about to start it", justLost, false},
		{"its agent does not report", justLost.agent("h1"), true},
		{"it has crashed twice", justLost.agent("h1 stopped crashed-again"), true},
		{"it hangs", hung, true},
		{"its member has restarted since it hung", hung.report("m1", young), false},
		{"all hosts have just booted", booting, false},
		{"they have waited for start_wait", booting.statusFor("h1", time.Minute), true},
		{"the disk is full", lost.agent("h1 stopped full"), false},
		{"it is full, and an operator has chosen a standby", lost.agent("h1 stopped full").standbyAccepted("h3"), true},
		{"that standby is down", lost.agent("h1 stopped full").standbyAccepted("h3").stopped("h3"), false},
		{"the other disk lacks commits", lost.diskBehind(), false},
		{"the other agent does not report", lost.agent("h2"), false},
	})
}

func TestAdviceForBlockedDiskMove(t *testing.T) {
	const host, standby = "promote h2 --accept-loss", "promote h3 --accept-loss"
	lost := stepScene{}.onDisk().recorded("h1 down").stopped("h1")
	checkStepRule(t, func(p *pass) string {
		why := p.whyNoTakeover(p.state.Backend("h2"))
		var commands []string
		for _, text := range strings.Split(why, "pgproxy ")[1:] {
			command, _, _ := strings.Cut(text, ";")
			commands = append(commands, command)
		}
		return strings.Join(commands, ", ")
	}, []stepCase[string]{
		{"the other host can take over", lost, ""},
		{"its disk lacks commits", lost.diskBehind(), host + ", " + standby},
		{"its disk lacks commits, and its agent does not report", lost.diskBehind().agent("h2"), host + ", " + standby},
		{"it is detached", lost.recorded("h2 detached"), standby},
		{"the standby is down", lost.diskBehind().stopped("h3"), host},
		{"the server on the disk runs as a standby", lost.diskBehind().runs("h1 standby").stopped("h3"), host},
	})
}

func TestWhenSharedDiskIsStillFull(t *testing.T) {
	full := stepScene{}.onDisk().agent("h1 primary full")
	checkStepRule(t, (*pass).sharedDiskStillFull, []stepCase[bool]{
		{"the disk is full", full, true},
		{"it has space again", full.agent("h1 primary was-full"), false},
		{"it is read-only", full.agent("h1 primary read-only-disk"), false},
		{"the agent does not report", full.agent("h1"), false},
		{"clients write", full.report("m2", func(r *cluster.Reported) { r.Outcome = &cluster.Outcome{Wrote: time.Second} }), false},
	})
}

func TestDiskOwnerIsChosen(t *testing.T) {
	lost := stepScene{}.onDisk().during(cluster.Failover, cluster.PhaseDetach).recorded("h1 down").stopped("h1").phaseFor(0)
	chosen := lost.standbyAccepted("h3").agent("h3 standby detached")
	checkStepCommands(t, func(p *pass) { p.chooseDiskOwner(p.state.Operation) }, []stepCase[string]{
		{"the other host can take over", lost, "advance h2 to promote"},
		{"it cannot, but the old owner can", lost.diskBehind(), "end"},
		{"neither can", lost.diskBehind().agent("h1"), "trouble h1, wait"},
		{"the other host has failed to take over, and the old owner is silent", lost.agent("h1").state(func(s *cluster.State) { s.Disk.Holder = "h2" }), "trouble h1, wait"},
		{"an operator has chosen a standby", chosen, "advance h3 to promote"},
		{"it is still connected", chosen.agentDetail("h3", func(l *cluster.Local) { l.Detached = false }), "wait"},
		{"its report is of an earlier failover", chosen.agentDetail("h3", func(l *cluster.Local) { l.Operation-- }), "wait"},
	})
}

func TestWhyDiskSwitchoverIsAborted(t *testing.T) {
	const behind = "the disk of h2 lacks commits that were acknowledged"
	draining := stepScene{}.onDisk().during(cluster.Switchover, cluster.PhaseDrain)
	checkStepRule(t, func(p *pass) string { return p.whyNoDiskSwitchover(p.state.Operation, time.Second) }, []stepCase[string]{
		{"both hosts are ready", draining, ""},
		{"the target's disk has just fallen behind", draining.phaseFor(0).diskBehind(), behind},
		{"it is behind, and the owner's agent does not report", draining.diskBehind().agent("h1"), behind},
		{"the target's agent does not report", draining.agent("h2"), "the agent of h2 does not report"},
		{"it still has time to report", draining.agent("h2").phaseFor(0), ""},
	})
}

func TestDiskStopPhase(t *testing.T) {
	stopping := stepScene{}.onDisk().during(cluster.Switchover, cluster.PhaseStop).phaseFor(0)
	earlier := func(l *cluster.Local) { l.Operation-- }
	checkStepCommands(t, func(p *pass) { p.finishDiskStopPhase(p.state.Operation) }, []stepCase[string]{
		{"the server has stopped", stopping.agent("h1 stopped stopped"), "advance h2 to promote"},
		{"that was in an earlier switchover", stopping.agent("h1 stopped stopped").agentDetail("h1", earlier), "wait"},
		{"it has only written its WAL", stopping.agent("h1 stopped flushed"), "wait"},
		{"the stop has failed", stopping.agent("h1 primary failed"), "advance to restart"},
		{"an earlier stop has failed", stopping.agent("h1 primary failed").agentDetail("h1", earlier), "wait"},
		{"the server is down, and its agent reports", stopping.stopped("h1"), "wait"},
		{"the server is down, and its agent does not report", stopping.stopped("h1").agent("h1"), "end"},
		{"the server runs, and its agent does not report", stopping.agent("h1"), "wait"},
	})
}

func TestDiskCandidateIsAbandoned(t *testing.T) {
	overdue := stepScene{}.onDisk().during(cluster.Failover, cluster.PhasePromote).recorded("h1 down").stopped("h1").
		state(func(s *cluster.State) { s.Disk.Holder = "h2" })
	checkStepCommands(t, func(p *pass) { p.abandonDiskCandidate(p.state.Operation) }, []stepCase[string]{
		{"the host has not taken over in time", overdue, "abandon h2"},
		{"its agent does not report", overdue.agent("h2"), "abandon h2"},
		{"it still has time", overdue.phaseFor(time.Second), ""},
		{"its server is starting", overdue.agent("h2 starting"), ""},
		{"it has just taken over", overdue.agent("h2 primary promoted"), ""},
		{"the other host cannot take over", overdue.agent("h1"), "wait"},
		{"an operator has chosen a standby instead", overdue.agent("h1").standbyAccepted("h3"), "abandon h2"},
	})
}

func TestFallbackStandbyIsAbandoned(t *testing.T) {
	promoting := stepScene{}.onDisk().during(cluster.Failover, cluster.PhasePromote).standbyAccepted("h3").
		state(func(s *cluster.State) { s.Disk.Holder, s.Operation.Candidate = "", "h3" })
	lost := promoting.recorded("h3 down").stopped("h3")
	checkStepCommands(t, func(p *pass) { p.abandonFallbackStandby(p.state.Backend("h3"), "it has failed", false) }, []stepCase[string]{
		{"a host can take the disk over", promoting.statusFor("h3", time.Second), "abandon h3"},
		{"neither host can", promoting.agent("h1").agent("h2"), "wait"},
		{"the standby has just been lost", lost.statusFor("h3", time.Second), "wait"},
		{"it has been lost for start_wait", lost.statusFor("h3", time.Minute), "abandon h3"},
	})
}

func TestPassiveHostIsMarked(t *testing.T) {
	passive := stepScene{}.onDisk().recorded("h2 down")
	checkStepCommands(t, markPassiveHosts, []stepCase[string]{
		{"the other host owns the disk", passive, "set status h2 waiting"},
		{"a failover is under way", passive.during(cluster.Failover, cluster.PhaseDetach), ""},
	})
}

func TestSplitDiskIsReported(t *testing.T) {
	split := stepScene{}.onDisk().agent("h1 primary copy=2+1").agent("h2 stopped copy=3+1")
	known := split.problem(cluster.ProblemSplitBrain, "h1")
	connected := func(l *cluster.Local) { l.Disk = &cluster.LocalDisk{Connected: true} }
	checkStepRule(t, func(p *pass) bool { return p.splitBrain(p.state.Backend("h1")) != "" }, []stepCase[bool]{
		{"both hosts have written", split, true},
		{"the host is not the primary", split.noPrimary(), false},
		{"the other disk is not reported", split.agent("h2 stopped"), false},
		{"the split is known, and the other disk is not reported", known.agent("h2 stopped"), true},
		{"the split is known, and the primary's disk is not reported", known.agent("h1"), true},
		{"the split was known, but the server has left DRBD", stepScene{}.problem(cluster.ProblemSplitBrain, "h1"), false},
		{"the other host's writes were discarded", known.agent("h2 stopped copy=1"), false},
		{"the hosts are connected again", known.agentDetail("h1", connected).agentDetail("h2", connected), false},
	})
}
