package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestOperationSameStep(t *testing.T) {
	step := &cluster.Operation{ID: 5, Phase: cluster.PhasePromote, Candidate: "h2"}
	for name, other := range map[string]*cluster.Operation{
		"no operation":      nil,
		"another operation": {ID: 6, Phase: cluster.PhasePromote, Candidate: "h2"},
		"another candidate": {ID: 5, Phase: cluster.PhasePromote, Candidate: "h3"},
	} {
		if sameStep(step, other) || sameStep(other, step) {
			t.Errorf("%s counts as the same step", name)
		}
	}
}

func TestOperationTimeInNewStatus(t *testing.T) {
	checkOpServer(t, "h3", func(p *pass, b *cluster.Backend) time.Duration {
		p.setStatus(b, cluster.StatusDown, "it is lost")
		return p.timeInStatus(p.state.Backend("h3"))
	}, []opCase{
		{"the status changes in this pass", opHealthy, "0s"},
		{"it has changed before", opHealthy.status("h3", cluster.StatusDown).after(time.Second), "1s"},
	})
	checkOpRule(t, func(p *pass) time.Duration {
		p.in.Backends = []cluster.Spec{p.state.Backend("h1").Spec(), {Name: "h4", Address: "h4:5432"}}
		p.adoptConfiguration()
		return p.timeInStatus(p.state.Backend("h4"))
	}, []opCase{{"the backend is added in this pass", opHealthy, "0s"}})
}

func TestOperationBarrierBelongsToOneOperation(t *testing.T) {
	passed := opHealthy.input(func(in *Input) { in.BarrierPassed = true })
	checkOpRule(t, func(p *pass) cluster.Phase {
		p.end("aborted")
		p.propose(opBeginFailover)
		finishBarrierPhase(p)
		return p.state.Operation.Phase
	}, []opCase{
		{"the failover begins in this pass", passed, "barrier"},
		{"it follows a switchover whose barrier has passed", passed.stopping("promote h2"), "barrier"},
	})
}

const opPromotesH2 = "advance h2 to promote..."

func TestOperationWaitsForPositions(t *testing.T) {
	const waits = "failover: h3 has not reported its WAL position"
	attached := opHealthy.server("h1", "stopped").failover().server("h2", "standby detached")
	detached := attached.server("h3", "standby detached")
	fetchEnded := func(ago time.Duration) opScene {
		return attached.after(time.Minute).then(func(c *opCluster) { c.known.Fetching = c.now.Add(-ago) })
	}
	checkOpStep(t, finishDetachPhase, []opCase{
		{"both standbys have detached", detached, opPromotesH2},
		{"the old primary still runs", detached.server("h1", "primary"), "failover: h1 is being stopped"},
		{"it still runs after 300 ms", detached.server("h1", "primary").after(stopOldWait), opPromotesH2},
		{"a standby has not detached", attached, waits},
		{"it has had its time", attached.after(detachWait), opPromotesH2},
		{"the leader has changed meanwhile", attached.after(detachWait).elected(), waits},
		{"its replay advances", attached.server("h3", "standby replay=5 advanced=1").after(detachWait), waits},
		{"it is stopped", attached.server("h3", "stopped"), opPromotesH2},
		{"it belongs to another cluster", attached.server("h3", "standby sys=9"), opPromotesH2},
		{"it is frozen", attached.server("h3", "standby frozen=20"), opPromotesH2},
		{"it needs a rebuild", attached.markedForRebuild("h3"), opPromotesH2},
		{"its agent does not report", attached.mute("h3"), opPromotesH2},
		{"its agent has yet to report to a new leader", attached.elected("h3"), "failover: the agent of h3 does not report"},
		{"a fetch of WAL has just expired", fetchEnded(time.Second), waits},
		{"it expired 3 s ago", fetchEnded(detachWait), opPromotesH2},
		{"it has ended before its limit", fetchEnded(-time.Second), opPromotesH2},
	})
}

func TestOperationWaitsForAgent(t *testing.T) {
	synchronous := opHealthy.operator("sync first 1 1 h2").mute("h3")
	checkOpServer(t, "h3", (*pass).awaitsAgentReport, []opCase{
		{"replication is synchronous", synchronous, "true"},
		{"it is asynchronous", opHealthy.mute("h3"), "false"},
		{"the standby needs a rebuild", synchronous.markedForRebuild("h3"), "false"},
		{"it is out of service", synchronous.status("h3", cluster.StatusWaiting), "false"},
		{"it has just gone down", synchronous.probed("h3", "refused"), "false"},
		{"it has no agent", synchronous.state(func(s *cluster.State) { s.Backend("h3").Agent = "" }), "false"},
	})
}

func TestOperationPrefersRestartToLoss(t *testing.T) {
	const restarts = "end..."
	detached := opHealthy.server("h2", "standby detached").server("h3", "standby detached")
	clean := detached.server("h1", "stopped clean end=200")
	far := detached.server("h1", "stopped end=1000000000")
	missing := far.failover().after(time.Second).server("h1", "missing")
	checkOpStep(t, finishDetachPhase, []opCase{
		{"the standbys lack a little WAL after a clean shutdown", clean.failover(), restarts},
		{"a restart has been tried", clean.failover().aborted().failover(), opPromotesH2},
		{"the old primary cannot start", clean.failover().after(time.Second).server("h1", "stopped clean tl=2"), opPromotesH2},
		{"the standbys lack much WAL after a crash", far.failover(), restarts},
		{"a restart has failed within start_wait", far.failover().aborted().failover(), restarts},
		{"the failover itself has taken start_wait", far.failover().after(time.Minute), restarts},
		{"it has done so after a failed restart", far.failover().aborted().failover().after(time.Minute), opPromotesH2},
		{"the agent had start_wait before the failover", far.status("h1", cluster.StatusDown).after(time.Minute).failover(), opPromotesH2},
		{"the old primary's data is missing", missing, "trouble h1..."},
		{"it has been missing for start_wait", missing.after(time.Minute), opPromotesH2},
	})
}

func TestOperationWithoutCandidate(t *testing.T) {
	none := opHealthy.server("h1", "stopped").server("h2", "stopped").server("h3", "stopped").failover()
	back := none.server("h1", "primary").after(time.Second)
	again := none.aborted().failover()
	checkOpRule(t, func(p *pass) bool { finishDetachPhase(p); return p.state.Operation == nil }, []opCase{
		{"the old primary is back", back, "true"},
		{"its probes fail", back.unready("h1"), "false"},
		{"it runs as a standby", back.server("h1", "standby marker"), "false"},
		{"it is on another timeline", back.probed("h1", "primary tl=2"), "false"},
		{"a downgrade has given it up", back.state(func(s *cluster.State) { s.Upgrade = &cluster.Upgrade{Downgraded: true, SetAside: "h1"} }), "false"},
		{"it can be restarted", none.after(detachWait), "true"},
		{"the standbys may still report", none, "false"},
		{"its data is missing", none.server("h1", "missing").after(detachWait), "false"},
		{"a restart has just failed", again.after(detachWait), "false"},
		{"that was start_wait ago", again.after(time.Minute), "true"},
	})
}

func TestOperationCandidates(t *testing.T) {
	both := opHealthy.server("h2", "standby detached").server("h3", "standby detached")
	detached := both.failover()
	checkOpCurrent(t, func(p *pass, o *cluster.Operation) (names []string) {
		for _, c := range p.detachedCandidates(o) {
			names = append(names, c.name)
		}
		return names
	}, []opCase{
		{"both standbys have detached", detached, "[h2 h3]"},
		{"one did so for an earlier failover", detached.outdated("h2"), "[h3]"},
		{"it belongs to another cluster", detached.server("h2", "standby detached sys=9"), "[h3]"},
		{"it needs a rebuild", detached.markedForRebuild("h2"), "[h3]"},
		{"it has its old data during a rebuild", both.operator("recover h2").failover(), "[h2 h3]"},
		{"it is frozen", detached.server("h2", "standby detached frozen=20"), "[h3]"},
		{"it is being promoted", detached.promoting("h2"), "[h3]"},
	})
}

func TestOperationAdoptsCandidate(t *testing.T) {
	const adopts, waits = "adopt primary h2 timeline 2...", "failover: h2 is being promoted"
	ordered := opHealthy.server("h1", "stopped").failover().promoting("h2")
	promoted := ordered.server("h2", "primary promoted")
	seen := ordered.mute("h2").probed("h2", "primary tl=2")
	demoted := opHealthy.failover().promoting("h1")
	checkOpStep(t, adoptPromotedCandidate, []opCase{
		{"the agent reports the promotion", promoted, adopts},
		{"the report is about an earlier failover", promoted.outdated("h2"), waits},
		{"the promotion has not ended", ordered.server("h2", "standby detached tl=2"), waits},
		{"the server has no new timeline", ordered.server("h2", "primary promoted tl=1"), waits},
		{"the agent is gone, and the probes show the promotion", seen, adopts},
		{"the probes fail", seen.unready("h2"), waits},
		{"they show a standby", seen.probed("h2", "standby tl=2"), waits},
		{"they show the old timeline", seen.probed("h2", "primary"), waits},
		{"they are ahead of an agent that reports", ordered.probed("h2", "primary tl=2"), waits},
		{"the old primary is the candidate and a primary again", demoted, "adopt primary h1 timeline 1..."},
		{"it is still a standby", demoted.server("h1", "standby"), "failover: h1 is being promoted"},
	})
}

func TestOperationAbandonsCandidate(t *testing.T) {
	const (
		failed  = "abandon h2: it did not work"
		returns = "abandon h2: it did not work; h1 can come back"
		stuck   = "failover: h2 cannot be promoted..."
		replays = "trouble h1..."
	)
	ordered := opHealthy.server("h1", "missing").server("h3", "standby detached").failover().promoting("h2")
	fails := ordered.server("h2", "standby failed")
	alone := fails.server("h3", "stopped")
	ahead := ordered.server("h2", "standby end=200").after(30 * time.Second)
	switchover := opHealthy.stopping("promote h2").promoting("h2").server("h1", "stopped clean").server("h3", "stopped")
	checkOpStep(t, abandonFailedCandidate, []opCase{
		{"the promotion has failed", fails, failed},
		{"that was in an earlier failover", fails.outdated("h2"), ""},
		{"the promotion is under way", ordered.server("h2", "standby detached"), ""},
		{"it has succeeded after promote_wait", ordered.server("h2", "primary promoted").after(30 * time.Second), ""},
		{"only an earlier one has succeeded", ordered.after(30*time.Second).server("h2", "primary promoted").outdated("h2"), "abandon h2: not promoted within 30s"},
		{"no other standby runs", alone, stuck},
		{"the other standby has failover_priority 0", fails.priorityZero("h3"), stuck},
		{"an operator has chosen it nevertheless", fails.priorityZero("h3").lossAccepted("h3"), failed},
		{"the old primary runs as a standby", alone.server("h1", "standby"), stuck},
		{"it still does after stop_wait", alone.server("h1", "standby").after(10 * time.Second), returns},
		{"it can be restarted after stop_wait", alone.server("h1", "stopped").after(10 * time.Second), returns},
		{"its data is missing after stop_wait", alone.after(10 * time.Second), stuck},
		{"a slow candidate has the most WAL", ahead, replays},
		{"the old primary could replace it", ahead.server("h1", "stopped"), replays},
		{"start_wait is 0", ahead.input(func(in *Input) { in.StartWait = 0 }), replays},
		{"its agent has just stopped reporting", ahead.mute("h2"), replays},
		{"its agent has been gone for start_wait", ahead.mute("h2").after(time.Minute), "abandon h2: not promoted within 30s"},
		{"the target of a switchover is slow", switchover.after(30 * time.Second), "abandon h2: not promoted within 30s; h1 can come back"},
	})
}

func TestOperationReplacesCandidate(t *testing.T) {
	replaces := func(slow bool) func(*pass, *cluster.Operation) bool {
		return func(p *pass, o *cluster.Operation) bool { return p.canReplaceCandidate(o, p.state.Backend("h3"), slow) }
	}
	async := opHealthy.server("h1", "missing")
	failover := async.failover().promoting("h2")
	checkOpCurrent(t, replaces(true), []opCase{
		{"a detached standby has as much WAL as the slow one", failover.server("h3", "standby detached"), "true"},
		{"it has less", failover.server("h3", "standby detached end=99"), "false"},
		{"it has not detached", failover, "false"},
		{"the slow one's position is unknown", failover.server("h3", "standby detached").elected("h2"), "false"},
	})

	upgrade := opHealthy.converting().promoting("h2")
	farFailover := failover.server("h2", "standby end=1000000000")
	farSwitchover := async.stopping("promote h2").promoting("h2").server("h2", "standby end=1000000000")
	sync := async.operator("sync any 1 2 h2 h3")
	syncFailover, syncSwitchover := sync.failover().promoting("h2"), sync.stopping("promote h2").promoting("h2")
	checkOpCurrent(t, replaces(false), []opCase{
		{"upgrade: the other standby has all WAL", upgrade, "true"},
		{"upgrade: it has less", upgrade.server("h3", "standby end=99"), "false"},
		{"upgrade: an operator accepts that", upgrade.server("h3", "standby end=99").lossAccepted("h3"), "true"},
		{"upgrade: the candidate's position is unknown", upgrade.elected("h2"), "false"},
		{"asynchronous: the other standby is close", failover, "true"},
		{"asynchronous: it is far behind", farFailover, "false"},
		{"asynchronous: start_wait has passed", farFailover.after(time.Minute), "true"},
		{"asynchronous: the crashed primary can start", farFailover.server("h1", "stopped"), "false"},
		{"asynchronous: a switchover can go back", farSwitchover.server("h1", "stopped clean"), "true"},
		{"asynchronous: it cannot go back", farSwitchover, "false"},
		{"synchronous: only the candidate may have a commit", syncFailover, "false"},
		{"synchronous: the old primary can start", syncFailover.server("h1", "stopped"), "true"},
		{"synchronous: both standbys have confirmed each commit", async.operator("sync any 2 2 h2 h3").failover().promoting("h2").server("h3", "standby detached"), "true"},
		{"synchronous: the other standby has the last WAL of a switchover", syncSwitchover, "true"},
		{"synchronous: it lacks that WAL", syncSwitchover.server("h3", "standby end=99"), "false"},
	})
}

func TestOperationRecordsCrashOfUpgrade(t *testing.T) {
	recordsCrash := func(to cluster.Phase, candidate string) func(*pass) bool {
		return func(p *pass) bool { p.advance(to, candidate, "it has failed"); return p.commands[0].Upgrade != nil }
	}
	upgrade := opHealthy.stopping("upgrade h2")
	checkOpRule(t, recordsCrash(cluster.PhaseRestart, ""), []opCase{
		{"the primary has crashed", upgrade.server("h1", "stopped"), "true"},
		{"it was shut down", upgrade.server("h1", "stopped clean"), "false"},
		{"its control file is unreadable", upgrade.server("h1", "stopped sys=0"), "false"},
		{"it has crashed in a switchover", opHealthy.stopping("promote h2").server("h1", "stopped"), "false"},
	})
	checkOpRule(t, recordsCrash(cluster.PhasePromote, "h2"), []opCase{{"the target replaces it", opHealthy.converting().server("h1", "stopped"), "false"}})
}

func TestOperationIsForcedOnlyAtDrain(t *testing.T) {
	forced := func(to cluster.Phase) func(*pass) bool {
		return func(p *pass) bool { p.advance(to, "", ""); return p.state.Operation.Forced }
	}
	switchover := opHealthy.operator("promote h2")
	checkOpRule(t, forced(cluster.PhaseDrain), []opCase{
		{"the primary writes", switchover, "false"},
		{"its disk is full", switchover.diskFull(), "true"},
	})
	checkOpRule(t, forced(cluster.PhaseBarrier), []opCase{{"it fills up later", switchover.operator("advance drain").diskFull(), "false"}})
}
