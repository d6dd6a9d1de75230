package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

func TestFailoverBegins(t *testing.T) {
	const begins = "begin h1 failover..."
	former := opHealthy.withoutPrimary()
	checkOpStep(t, beginFailover, []opCase{
		{"the primary works", opHealthy, ""},
		{"it has crashed", opHealthy.server("h1", "stopped"), begins},
		{"its disk hangs", opHealthy.server("h1", "primary disk=20"), begins},
		{"its disk is full", opHealthy.diskFull(), begins},
		{"it has lost WAL", opHealthy.restored(), begins},
		{"the former primary runs as a standby", former.server("h1", "standby"), begins},
		{"its probes fail", former.server("h1", "standby").unready("h1"), ""},
		{"it runs as a primary", former, ""},
	})
}

func TestFailoverForHangingDisk(t *testing.T) {
	hangs := opHealthy.server("h1", "primary disk=20")
	checkOpServer(t, "h1", (*pass).diskHangs, []opCase{
		{"the disk has hung for disk_wait", hangs, "true"},
		{"it has hung for a second", opHealthy.server("h1", "primary disk=1"), "false"},
		{"the agent does not report", hangs.mute("h1"), "false"},
		{"disk_wait is off", hangs.input(func(in *Input) { in.DiskWait = 0 }), "false"},
		{"the server is no longer the primary", hangs.withoutPrimary(), "false"},
	})
}

func TestFailoverNamesRepeatedCrash(t *testing.T) {
	checkOpServer(t, "h1", func(p *pass, b *cluster.Backend) bool { return p.whyLost(b, false).Is(cause.CrashedTwice) }, []opCase{
		{"the primary is down after its second crash", opHealthy.server("h1", "stopped crashed-again"), "true"},
		{"it has crashed once", opHealthy.server("h1", "stopped"), "false"},
		{"its agent does not report", opHealthy.server("h1", "stopped crashed-again").mute("h1"), "false"},
		{"it runs again, and its disk hangs", opHealthy.server("h1", "primary crashed-again disk=20"), "false"},
	})
}

func TestFailoverAbortCountsInSamePass(t *testing.T) {
	allowed := func(p *pass) bool { _, ok := p.sinceRestartAllowed(); return ok }
	checkOpRule(t, allowed, []opCase{{"the failover continues", opHealthy.failover(), "false"}})
	checkOpRule(t, func(p *pass) bool { p.end("aborted"); return allowed(p) }, []opCase{
		{"a failover is aborted", opHealthy.failover(), "true"},
		{"a switchover is aborted", opHealthy.stopping("promote h2"), "false"},
	})
}

func TestFailoverWaitsForRestart(t *testing.T) {
	aborted := opHealthy.server("h1", "stopped").failover().aborted()
	checkOpServer(t, "h1", (*pass).isRestarting, []opCase{
		{"the agent is about to start the server", aborted, "true"},
		{"it has not done so in 15 s", aborted.after(15 * time.Second), "false"},
		{"the server starts", aborted.server("h1", "starting advanced=1").after(time.Hour), "true"},
		{"it starts, but no failover was aborted", opHealthy.server("h1", "starting advanced=1"), "false"},
		{"the agent has failed", aborted.server("h1", "stopped trouble"), "false"},
		{"the agent does not report", aborted.mute("h1"), "false"},
		{"the data directory is missing", aborted.server("h1", "missing"), "false"},
		{"a rewind is unfinished", aborted.server("h1", "stopped marker"), "false"},
		{"the server needs a rebuild", aborted.markedForRebuild("h1"), "false"},
		{"it is on another timeline", aborted.server("h1", "stopped tl=2"), "false"},
	})
}

func TestFailoverWaitsForFencedPrimary(t *testing.T) {
	fenced := opHealthy.server("h1", "starting fenced advanced=1")
	unheard := opHealthy.server("h1", "standby").elected("h1")
	checkOpServer(t, "h1", (*pass).resumesFromFence, []opCase{
		{"the fenced primary starts", fenced, "true"},
		{"it was not fenced", fenced.server("h1", "starting advanced=1"), "false"},
		{"it is no longer the primary", fenced.withoutPrimary(), "false"},
		{"another tool manages failover", fenced.input(func(in *Input) { in.Mode = ModeExternal }), "false"},
		{"its member has no vote", fenced.input(func(in *Input) { in.Voters = in.Voters[1:] }), "false"},
		{"its member has a fault", fenced.says("h1", "fault"), "false"},
		{"a new leader sees a standby and has no report", unheard, "true"},
		{"the report is overdue", unheard.after(3 * time.Second), "false"},
		{"the new leader sees a primary", unheard.probed("h1", "primary"), "false"},
		{"the probes fail", unheard.unready("h1"), "false"},
	})
}

func TestFailoverCountsTimeSinceLoss(t *testing.T) {
	checkOpServer(t, "h1", (*pass).lostFor, []opCase{
		{"the primary is down", opHealthy.status("h1", cluster.StatusDown).after(time.Minute).failover().after(time.Second), "1m1s"},
		{"it has lost WAL", opHealthy.restored().after(time.Minute).failover().after(time.Second), "1m1s"},
		{"it is still up", opHealthy.stopping("promote h2").after(time.Second), "1s"},
	})
}

// checkFailoverObstacle compares the reason against a failover from h1, which is "" if there is none.
func checkFailoverObstacle(t *testing.T, cases []opCase) {
	t.Helper()
	checkOpServer(t, "h1", func(p *pass, old *cluster.Backend) string {
		switch why := p.whyNoFailover(old); {
		case why.Is(cause.NoCandidate):
			return "no candidate"
		case why.Is(cause.NoneUpgraded):
			return "none upgraded"
		case why.Is(cause.BeyondMaxLoss):
			return "beyond max_loss"
		default:
			return why.Or("")
		}
	}, cases)
}

func TestFailoverAfterUpgrade(t *testing.T) {
	lost := opHealthy.upgraded().server("h1", "stopped sys=8")
	added := lost.server("h3", "standby sys=8").state(func(s *cluster.State) { s.Backend("h3").Rebuild = false })
	checkFailoverObstacle(t, []opCase{
		{"all standbys await their rebuild", lost, "none upgraded"},
		{"a new standby has the new version", added, ""},
		{"the rebuilds have another reason", opHealthy.server("h1", "stopped").markedForRebuild("h2").markedForRebuild("h3"), "no candidate"},
	})
}

func TestFailoverAfterCleanShutdown(t *testing.T) {
	const comesBack, sends = "it was shut down cleanly...", "it is still sending its last WAL..."
	stopped := opHealthy.server("h1", "stopped clean")
	down := stopped.status("h1", cluster.StatusDown)
	sending := down.server("h1", "stopped clean end=200 postmaster=stopping").after(5 * time.Second)
	checkFailoverObstacle(t, []opCase{
		{"the primary has just stopped", stopped, comesBack},
		{"it is marked down", down, comesBack},
		{"restart_wait has passed", down.after(5 * time.Second), ""},
		{"it has crashed", opHealthy.server("h1", "stopped"), ""},
		{"it has lost WAL", stopped.restored(), ""},
		{"its member reports on another server", stopped.report("h1", func(r *cluster.Report) { r.Local.Backend = "h4" }), ""},
		{"it still sends WAL", sending, sends},
		{"its postmaster has exited", sending.server("h1", "stopped clean end=200"), ""},
		{"a standby has all WAL", sending.server("h2", "standby end=200"), ""},
		{"it has sent nothing for start_wait", sending.after(time.Minute), ""},
	})
}

func TestFailoverToDemotedPrimary(t *testing.T) {
	alone := opHealthy.withoutPrimary().server("h1", "standby").server("h2", "stopped").server("h3", "stopped")
	checkFailoverObstacle(t, []opCase{
		{"the old primary is the only standby", alone, ""},
		{"its probes fail", alone.unready("h1"), "no candidate"},
		{"the probes show a primary", alone.probed("h1", "primary"), "no candidate"},
		{"its rewind is unfinished", alone.server("h1", "standby marker"), "no candidate"},
	})
}

func TestFailoverToStandbyInRebuild(t *testing.T) {
	const waits = "it is being started again, and the only candidate h2..."
	lost := opHealthy.operator("recover h2").server("h1", "stopped").status("h1", cluster.StatusDown)
	only := lost.server("h3", "stopped")
	checkFailoverObstacle(t, []opCase{
		{"the primary can be restarted", only, waits},
		{"it is starting", only.server("h1", "starting"), waits},
		{"its data is missing", only.server("h1", "missing"), ""},
		{"start_wait has passed", only.after(time.Minute), ""},
		{"another standby qualifies", lost, ""},
	})
}

func TestFailoverToLaggingStandby(t *testing.T) {
	const waits = "it has 1m0s to come back..."
	ahead := opHealthy.server("h1", "primary end=1000000000").after(time.Second)
	crashed := ahead.server("h1", "stopped").status("h1", cluster.StatusDown)
	frozen := crashed.server("h1", "hung frozen=20")
	bothLost := crashed.server("h3", "stopped end=1000000000")
	checkFailoverObstacle(t, []opCase{
		{"the primary has crashed", crashed, waits},
		{"start_wait has passed", crashed.after(time.Minute), ""},
		{"a standby is close", crashed.server("h2", "standby end=1000000000"), ""},
		{"an operator has detached the primary", crashed.operator("detach h1"), ""},
		{"a lost standby had that WAL too", bothLost, waits},
		{"it did, and the primary is detached", bothLost.operator("detach h1"), ""},
		{"only its disk hangs", crashed.server("h1", "starting disk=20"), ""},
		{"it has to be stopped first", frozen, ""},
		{"an earlier failover has tried that", frozen.failover().aborted(), waits},
	})
}

func TestFailoverBeyondMaxLoss(t *testing.T) {
	behind := opHealthy.operator("max-loss 60", "commits 200@0")
	frozen := behind.server("h1", "hung frozen=20")
	checkFailoverObstacle(t, []opCase{
		{"the primary has crashed", behind.server("h1", "stopped"), "beyond max_loss"},
		{"it has to be stopped first", frozen, ""},
		{"an earlier failover has tried that", frozen.failover().aborted(), "beyond max_loss"},
		{"it runs, and only its disk hangs", behind.server("h1", "primary disk=20"), "beyond max_loss"},
	})
}

func TestFailoverKnowsThatStandbyHasAllWAL(t *testing.T) {
	stopped := opHealthy.server("h1", "stopped clean").server("h3", "stopped")
	secondTimeline := stopped.state(func(s *cluster.State) { s.Timeline, s.History = 2, []cluster.Fork{{Timeline: 1, End: 100}} })
	checkOpServer(t, "h1", (*pass).standbyHasAllWAL, []opCase{
		{"the standby has the shutdown checkpoint", stopped, "true"},
		{"it lacks a byte", stopped.server("h2", "standby end=99"), "false"},
		{"it has failover_priority 0", stopped.priorityZero("h2"), "false"},
		{"the primary has crashed", stopped.server("h1", "stopped"), "false"},
		{"the end of its WAL is unknown", stopped.server("h1", "stopped clean end=0"), "false"},
		{"both are on an earlier timeline", secondTimeline.server("h1", "stopped clean tl=1").server("h2", "standby tl=1"), "false"},
		{"the primary has lost WAL", stopped.restored(), "false"},
		{"its agent has found such a loss", stopped.server("h1", "stopped clean ahead=h3"), "false"},
		{"its agent has yet to check that", stopped.report("h1", func(r *cluster.Report) { r.Local.Comparison.Pending = true }), "false"},
	})
}

func TestFailoverCandidates(t *testing.T) {
	rebuilding := opHealthy.operator("recover h2")
	checkOpServer(t, "h2", (*pass).mayBeCandidate, []opCase{
		{"the standby works", opHealthy, "true"},
		{"its agent does not report", opHealthy.mute("h2"), "false"},
		{"it is detached", opHealthy.operator("detach h2"), "false"},
		{"it belongs to another cluster", opHealthy.server("h2", "standby sys=9"), "false"},
		{"it is on another timeline", opHealthy.server("h2", "standby tl=2"), "false"},
		{"it is frozen", opHealthy.server("h2", "standby frozen=20"), "false"},
		{"it has its old data during a rebuild", rebuilding, "true"},
		{"its agent does not report during the rebuild", rebuilding.mute("h2"), "false"},
		{"the old data is unusable", rebuilding.markedForRebuild("h2"), "false"},
		{"the old data is on another timeline", rebuilding.server("h2", "standby tl=2"), "false"},
		{"the old data is being overwritten", rebuilding.server("h2", "standby marker"), "false"},
		{"the old data has been replaced", rebuilding.server("h2", "standby rebuilt"), "false"},
	})
}
