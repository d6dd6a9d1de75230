package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// switchoverDisputed returns s with a target h2 that only the member on h3 has seen streaming.
func switchoverDisputed(s opScene) opScene {
	return s.probed("h2", "standby idle").report("h3", func(r *cluster.Report) { r.Probes[1].Streaming = true })
}

func TestSwitchoverCheckpoint(t *testing.T) {
	const drains, lags, waits = "advance to drain", "switchover: h2 lags...", "switchover: h1 is writing a checkpoint"
	begun := opHealthy.operator("promote h2")
	flushed := begun.server("h1", "primary flushed")
	far := opHealthy.server("h1", "primary flushed end=1000000000")
	replays := flushed.server("h2", "standby replay=5")
	restores := flushed.server("h3", "standby restores")
	checkOpStep(t, finishCheckpointPhase, []opCase{
		{"the checkpoint is written", flushed, drains},
		{"it is under way", flushed.report("h1", func(r *cluster.Report) { r.Local.Flushed = false }), waits},
		{"it belongs to an earlier switchover", flushed.outdated("h1"), waits},
		{"it has failed", begun.server("h1", "primary failed"), drains},
		{"it has failed in an earlier switchover", begun.server("h1", "primary failed").outdated("h1"), waits},
		{"writes fail anyway", begun.inOutage(), drains},
		{"the disk is full", begun.diskFull(), drains},
		{"the target's agent does not report", flushed.mute("h2"), waits},
		{"the primary's agent does not report in an outage", flushed.inOutage().mute("h1"), waits},
		{"another agent does not report", flushed.mute("h3"), drains},
		{"the target lacks much WAL", far.operator("promote h2"), lags},
		{"it still does after 30 s", far.operator("promote h2").after(30 * time.Second), "end: h2 lags..."},
		{"the command has accepted that", far.operator("promote h2 prepared"), drains},
		{"the primary's host is shutting down", far.operator("promote h2 at-shutdown"), lags},
		{"that host has waited for 30 s", far.operator("promote h2 at-shutdown").after(30 * time.Second), drains},
		{"the target shares the primary's disk", far.onDRBD().operator("promote h2"), drains},
		{"the probes show a large lag", flushed.probed("h2", "standby lag=1000000000"), lags},
		{"only failed probes do", flushed.probed("h2", "standby lag=1000000000").unready("h2"), drains},
		{"the target replays a backlog", replays, "switchover: h2 is replaying WAL"},
		{"it still replays after 30 s", replays.after(30 * time.Second), drains},
		{"it does so in an outage", replays.inOutage(), drains},
		{"the command has accepted the backlog", far.operator("promote h2 prepared").server("h2", "standby replay=5"), drains},
		{"a standby has a restore_command", restores, "switchover: the standbys are suspending..."},
		{"it has had time to suspend it", restores.after(restoreCommandWait), drains},
		{"the target does not stream", flushed.probed("h2", "standby idle"), "end: h2 does not stream..."},
		{"the members disagree on that", switchoverDisputed(flushed), "switchover: not all members see h2 streaming"},
		{"they disagree, and the disk is full", switchoverDisputed(begun.diskFull()), drains},
	})
}

func TestSwitchoverInPlaceHasNoLag(t *testing.T) {
	checkOpCurrent(t, (*pass).targetMustCatchUp, []opCase{
		{"the target is a standby", opHealthy.operator("promote h2"), "true"},
		{"it is the primary", opHealthy.operator("restart h1"), "false"},
	})
}

func TestSwitchoverAwaitsAgreement(t *testing.T) {
	begun := opHealthy.operator("promote h2")
	disputed := switchoverDisputed(begun)
	checkOpCurrent(t, (*pass).awaitsAgreement, []opCase{
		{"one member sees the target streaming", disputed, "true"},
		{"all do", begun, "false"},
		{"none does", begun.probed("h2", "standby idle"), "false"},
		{"the probes fail", disputed.unready("h2"), "false"},
		{"all have probed again", disputed.after(2 * time.Second), "false"},
		{"the target is the primary itself", opHealthy.operator("restart h1").report("h3", func(r *cluster.Report) { r.Probes[0].Streaming = true }), "false"},
	})
}

func TestSwitchoverDrain(t *testing.T) {
	const barrier = "advance to barrier"
	draining := opHealthy.operator("promote h2", "advance drain")
	two := draining.says("h1", "drained").says("h2", "drained")
	checkOpStep(t, finishDrainPhase, []opCase{
		{"all members have drained", two.says("h3", "drained"), barrier},
		{"one has not", two, ""},
		{"hold.drain has passed", two.after(time.Second), barrier},
		{"that member is a witness", two.says("h3", "witness"), barrier},
		{"it is unreachable", two.mute("h3"), barrier},
		{"the target's agent does not report", two.says("h3", "drained").mute("h2"), ""},
	})
}

func TestSwitchoverObstacles(t *testing.T) {
	const noOld, noTarget, noStandby = "the agent of h1 does not report", "the agent of h2 does not report", "h2 is not a reachable standby"
	begun := opHealthy.operator("promote h2")
	late := begun.after(10 * time.Second)
	draining := begun.operator("advance drain").after(10 * time.Second)
	inPlace := opHealthy.operator("restart h1").after(10 * time.Second)
	hung := begun.server("h2", "hung").probed("h2", "standby")
	checkOpCurrent(t, func(p *pass, o *cluster.Operation) string { return p.whyNoSwitchover(o, 10*time.Second) }, []opCase{
		{"both servers work", late, ""},
		{"the target's agent has just stopped reporting", begun.mute("h2"), ""},
		{"the primary's agent has just stopped reporting", begun.mute("h1"), ""},
		{"the target's agent is overdue", late.mute("h2"), noTarget},
		{"the primary's agent is overdue", late.mute("h1"), noOld},
		{"the target's member is merely silent", late.tolerant().mute("h2"), ""},
		{"the primary's member is merely silent", late.tolerant().mute("h1"), ""},
		{"it is silent while clients are queued", draining.tolerant().mute("h1"), noOld},
		{"a new leader has no report while clients are queued", draining.elected("h1"), ""},
		{"the target's agent gets no response, but the probes do", hung, ""},
		{"the probes fail too", hung.unready("h2"), noStandby},
		{"the target is a primary", begun.server("h2", "primary"), noStandby},
		{"it is frozen", begun.server("h2", "standby frozen=20"), noStandby},
		{"its probes fail", begun.probed("h2", "starting"), ""},
		{"the primary runs as a standby", begun.server("h1", "standby"), "h1 runs as a standby"},
		{"the primary restarts in place", inPlace, ""},
		{"it does so without its agent", inPlace.mute("h1").unready("h1"), noOld},
	})
}

func TestSwitchoverStop(t *testing.T) {
	const waits, failover = "switchover: h1 is being stopped", "advance to detach..."
	stopping := opHealthy.stopping("promote h2")
	stopped := stopping.server("h1", "stopped stopped")
	behind := stopping.server("h1", "stopped stopped end=200")
	full := stopping.server("h1", "primary full")
	inPlace := opHealthy.stopping("restart h1")
	forced := opHealthy.operator("promote h2").apply(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseDrain, Forced: true})
	checkOpStep(t, finishStopPhase, []opCase{
		{"the target has all WAL", stopped, opPromotesH2},
		{"the primary still runs", stopping, waits},
		{"its agent is stopping it", stopping.server("h1", "busy flushed"), waits},
		{"it has stopped for an earlier switchover", stopped.outdated("h1"), waits},
		{"the end of its WAL is unknown", stopping.server("h1", "stopped stopped end=0"), waits},
		{"the target lacks WAL", behind, waits},
		{"it has received none for stop_wait", behind.after(10 * time.Second), "advance to restart: h2 has not received all WAL in time"},
		{"the target is lost", stopped.server("h2", "stopped"), "advance to restart: h2 is lost"},
		{"it is lost before the primary has stopped", stopping.server("h2", "stopped"), waits},
		{"the shutdown has failed", stopping.server("h1", "stopped failed"), "advance to restart: it did not work"},
		{"an earlier one has failed", stopping.server("h1", "primary failed").outdated("h1"), waits},
		{"the shutdown stands still", stopping.after(10 * time.Second), "advance to restart: h1 did not stop in time"},
		{"the primary's agent does not report", stopping.mute("h1"), waits},
		{"the primary is lost with its agent", stopping.mute("h1").probed("h1", "refused"), "end: h1 is lost"},
		{"the disk is full", full, waits},
		{"it is full, and the shutdown stands still", full.after(10 * time.Second), failover},
		{"it is full, and the shutdown has failed", stopping.server("h1", "stopped failed full"), failover},
		{"it is full, but the shutdown has succeeded", stopping.server("h1", "stopped stopped full").after(10 * time.Second), opPromotesH2},
		{"it was full before the drain", forced.operator("advance barrier", "advance stop"), failover},
		{"a restart in place has stopped the primary", inPlace.server("h1", "stopped stopped"), "advance to restart"},
		{"it has not stopped it yet", inPlace, waits},
	})
}

func TestSwitchoverRestart(t *testing.T) {
	const waits, givenUp = "switchover failed: h1 is being started again", "end: h1 did not start again"
	restarting := opHealthy.stopping("promote h2").operator("advance restart")
	back, down := restarting.server("h1", "primary restarted"), restarting.server("h1", "stopped")
	checkOpStep(t, finishRestartPhase, []opCase{
		{"the primary is back", back, "adopt primary h1 timeline 1 system 7: the switchover failed"},
		{"its probes fail", back.unready("h1"), waits},
		{"they show a standby", back.probed("h1", "standby"), waits},
		{"they show another timeline", back.probed("h1", "primary tl=2"), waits},
		{"it has not been restarted yet", restarting.server("h1", "primary flushed"), waits},
		{"it was restarted for an earlier switchover", back.outdated("h1"), waits},
		{"it has stopped again since the probes", restarting.server("h1", "busy restarted").probed("h1", "primary"), waits},
		{"it is down", down, waits},
		{"it has been down for stop_wait", down.after(10 * time.Second), givenUp},
		{"it has been starting for stop_wait", restarting.server("h1", "starting").after(10 * time.Second), waits},
		{"a takeover has left its host behind", down.takenOver(), givenUp},
		{"it restarts in place", opHealthy.stopping("restart h1").operator("advance restart"), "switchover: h1 is being started again"},
		{"it starts with a new version", opHealthy.committed(), "upgrade: h1 is being started again"},
		{"it starts after a failed upgrade", opHealthy.converting().operator("advance restart"), "upgrade failed: h1 is being started again"},
	})
}
