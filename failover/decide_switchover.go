package failover

import (
	"cmp"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover/internal/evidence"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// finishCheckpointPhase moves a switchover on to draining the primary, once the primary has written a
// checkpoint and the target has caught up. Clients are not affected until then. The checkpoint only shortens
// the shutdown. The switchover therefore continues if the checkpoint fails, and does not wait for it if
// writes are failing anyway.
func finishCheckpointPhase(p *pass) {
	o := p.state.Operation
	if o == nil || o.Phase != cluster.PhaseCheckpoint {
		return
	}
	awaited := p.bothAgentsReport(o) && p.targetMustCatchUp(o)
	// New clients cannot use a blocked primary, even if the write probes succeed.
	urgent := forBlockage(o) && p.timeInPhase() >= switchoverChance
	late := urgent || p.timeInPhase() >= max(p.in.StopWait, p.in.PromoteWait)
	// The primary of an automatic switchover goes away or is useless, so no lag cancels it.
	lagAccepted := late && o.Cause.Is(cause.HostShutdown, cause.CannotWrite)
	far := awaited && p.targetFarBehind(o) && !lagAccepted
	replays := awaited && p.agentReport(p.state.Backend(o.Target)).Work.Kind == cluster.WorkReplay
	switch why := p.whyNoSwitchover(o, p.in.StopWait); {
	case why != "" && p.awaitsAgreement(o):
		p.wait("%s: not all members see %s streaming", o.Kind, o.Target)
	case why != "":
		p.end("%s", why)
	case o.Kind == cluster.MajorUpgrade && p.whyNoUpgrade(o) != "":
		p.end("%s", p.whyNoUpgrade(o))
	case far && late:
		p.end("%s lags by more than %d MB", o.Target, maxLag>>20)
	case far:
		p.wait("%s: %s lags by more than %d MB", o.Kind, o.Target, maxLag>>20)
	case replays && !late && p.state.Outage == nil:
		p.wait("%s: %s is replaying WAL", o.Kind, o.Target)
	case p.timeInPhase() < restoreCommandWait && p.standbyRestores():
		p.wait("%s: the standbys are suspending their restore_command", o.Kind)
	case p.bothAgentsReport(o) && (urgent || !p.awaitsCheckpoint(o)):
		p.advance(cluster.PhaseDrain, "", "")
	default:
		p.wait("%s: %s is writing a checkpoint", o.Kind, o.Old)
	}
}

// targetMustCatchUp reports whether the target is a streaming standby whose lag the operator's command has not accepted.
func (p *pass) targetMustCatchUp(o *cluster.Operation) bool {
	return !o.InPlace() && !p.state.Shares(o.Old, o.Target) && !o.Prepared
}

// targetFarBehind reports whether the agents or the probes show that the target lags by more than maxLag. Both agents
// must be reporting.
func (p *pass) targetFarBehind(o *cluster.Operation) bool {
	old, target := p.state.Backend(o.Old), p.state.Backend(o.Target)
	if p.agentReport(old).End > p.agentReport(target).End+maxLag {
		return true
	}
	seen, ok := p.readyObservation(target)
	return ok && seen.LagBytes > maxLag
}

// awaitsAgreement reports whether the members still have time to agree that the target streams. They probe at different
// times, so they can disagree about a target that has just begun to stream.
func (p *pass) awaitsAgreement(o *cluster.Operation) bool {
	seen, ok := p.readyObservation(p.state.Backend(o.Target))
	disputed := ok && !seen.Streaming && slices.ContainsFunc(p.views[o.Target].probes, func(s *memberProbe) bool { return s.Streaming })
	return disputed && !o.InPlace() && p.timeInPhase() < min(p.in.timers().ProbeDispute(), p.in.StopWait)
}

// awaitsCheckpoint reports whether the old primary's checkpoint has not ended, and writes still work.
func (p *pass) awaitsCheckpoint(o *cluster.Operation) bool {
	l := p.agentReport(p.state.Backend(o.Old))
	written := l.ReportsOn(o) && l.Flushed
	failed := l.ReportsOn(o) && l.Failed != ""
	return !written && !failed && !p.writesFail(o)
}

// writesFail reports whether an outage is recorded, or the old primary of a switchover cannot write its files.
func (p *pass) writesFail(o *cluster.Operation) bool {
	return p.state.Outage != nil || p.storageFails(o)
}

// standbyRestores reports whether any standby has a restore_command that its agent has yet to suspend for a
// switchover.
func (p *pass) standbyRestores() bool {
	return slices.ContainsFunc(p.activeBackends(), func(b *cluster.Backend) bool {
		l := p.agentReport(b)
		return l != nil && l.Restores
	})
}

// finishDrainPhase ends a switchover's wait for running statements when none is left on the primary, or when
// hold.drain has expired. The members then stop using the primary (PhaseBarrier). It aborts the switchover
// instead if whyNoSwitchover gives a reason.
func finishDrainPhase(p *pass) {
	o := p.state.Operation
	if o == nil || o.Phase != cluster.PhaseDrain {
		return
	}
	if why := p.whyNoSwitchover(o, p.in.Drain); why != "" {
		p.end("%s", why)
		return
	}
	drainOver := p.allDrained(o.ID) || p.timeInPhase() >= p.in.Drain
	if drainOver && p.bothAgentsReport(o) && !p.awaitsConsumers(o) {
		p.advance(cluster.PhaseBarrier, "", "")
	}
}

// bothAgentsReport reports whether the agents of the old primary and of the target of a switchover are both
// reporting.
func (p *pass) bothAgentsReport(o *cluster.Operation) bool {
	return p.agentReport(p.state.Backend(o.Old)) != nil && p.agentReport(p.state.Backend(o.Target)) != nil
}

// whyNoSwitchover returns the reason to abort a switchover that has not stopped the primary yet, or "" if it
// can continue. The parameter agents is how long the current phase may last before an agent that is not
// reporting becomes such a reason.
func (p *pass) whyNoSwitchover(o *cluster.Operation, agents time.Duration) string {
	// A new leader waits for first reports in both phases. The checkpoint phase also waits for a silent member, because no
	// clients are queued yet.
	reportDue := p.awaitsReport(o.Old) || p.awaitsReport(o.Target)
	awaitsSilence := o.Phase == cluster.PhaseCheckpoint && reportDue
	if p.in.justElected() || awaitsSilence {
		agents = evidence.Forever
	}
	if p.state.Shares(o.Old, o.Target) {
		return p.whyNoDiskSwitchover(o, agents)
	}
	old, target := p.agentReport(p.state.Backend(o.Old)), p.agentReport(p.state.Backend(o.Target))
	seen, ready := p.readyObservation(p.state.Backend(o.Target))
	late := p.timeInPhase() >= agents
	merelySlow := target.ServerIs(cluster.ServerHung) && ready
	noStandby := target != nil && target.Server != cluster.ServerStandby && !merelySlow
	switch {
	case p.views[o.Old].down, p.diskHangs(p.state.Backend(o.Old)):
		return o.Old + " is lost"
	case p.missesSwitchover(o):
		return "the agent of " + o.Old + " does not report"
	case p.memberError(o.Old) != "", p.memberError(o.Target) != "":
		return cmp.Or(p.memberError(o.Old), p.memberError(o.Target))
	case old != nil && old.Server == cluster.ServerStandby:
		return o.Old + " runs as a standby"
	case o.InPlace() && old != nil:
		// The remaining checks concern a standby or a missing agent.
	case noStandby || p.views[o.Target].down:
		return o.Target + " is not a reachable standby"
	case ready && !seen.Streaming && !p.storageFails(o):
		return o.Target + " does not stream, so it would not receive the last WAL"
	case late && target == nil:
		return "the agent of " + o.Target + " does not report"
	case late && old == nil:
		return "the agent of " + o.Old + " does not report"
	}
	return ""
}

// memberError returns the reason why the member on a backend's host cannot take part in an operation although
// it is reporting. It returns "" if there is none.
func (p *pass) memberError(backend string) string {
	member := p.state.Backend(backend).Agent
	if fault := p.in.Reports[member].Fault; fault != "" {
		return "member " + member + " cannot take part: " + fault
	}
	return ""
}

// allDrained reports whether no reachable member has a statement running on the primary for the operation id. A member
// that has yet to report to a new leader may have one.
func (p *pass) allDrained(id uint64) bool {
	if slices.ContainsFunc(p.in.Voters, p.in.yetToReport) {
		return false
	}
	for _, member := range p.members() {
		if r := p.in.Reports[member]; !r.Witness && p.in.present(member) && r.Drained != id {
			return false
		}
	}
	return true
}

// finishStopPhase orders the promotion of a switchover's target once the old primary has shut down cleanly
// and the target has all of its WAL. If that does not happen, it has the old primary restarted. If the old
// primary is lost or blocked, or cannot write its files, a failover follows instead.
func finishStopPhase(p *pass) {
	o := p.state.Operation
	if o == nil || o.Phase != cluster.PhaseStop {
		return
	}
	if p.state.Shares(o.Old, o.Target) {
		p.finishDiskStopPhase(o)
		return
	}
	l, target := p.agentReport(p.state.Backend(o.Old)), p.agentReport(p.state.Backend(o.Target))
	stopped := l.ReportsOn(o) && l.Stopped
	failed := l.ReportsOn(o) && l.Failed != ""
	stuck := p.stopOverdue(o) && !stopped
	sentAll := stopped && l.End != 0 && target.HasWAL(p.state.Timeline, l.End)
	switch {
	case o.InPlace() && stopped:
		p.advance(cluster.PhaseRestart, "", "")
	case p.continuesAsFailover(o, l, failed || stuck):
		p.advance(cluster.PhaseDetach, "", o.Old+" cannot write its files, and so cannot shut down cleanly")
	case forBlockage(o) && !sentAll && (failed || p.timeInPhase() >= p.in.StopWait):
		p.advance(cluster.PhaseDetach, "", o.Old+" did not stop in time")
	case failed:
		p.advance(cluster.PhaseRestart, "", l.Failed)
	case stopped && p.views[o.Target].down:
		p.advance(cluster.PhaseRestart, "", o.Target+" is lost")
	case sentAll:
		if o.Kind == cluster.MajorUpgrade {
			p.propose(cluster.Command{
				Kind: cluster.KindAdvance, Phase: cluster.PhaseConvert, Logs: p.knownWALEnds(), Cause: &cause.Cause{Code: cause.ReceivedAllWAL, Standby: o.Target},
			})
		} else {
			p.advance(cluster.PhasePromote, o.Target, "it has received all WAL")
		}
	case l == nil && p.views[o.Old].down:
		// End the switchover. beginFailover then replaces the lost primary.
		p.end("%s is lost", o.Old)
	case p.stopOverdue(o) && stopped:
		p.advance(cluster.PhaseRestart, "", o.Target+" has not received all WAL in time")
	case p.stopOverdue(o):
		p.advance(cluster.PhaseRestart, "", o.Old+" did not stop in time")
	default:
		p.wait("%s: %s is being stopped", o.Kind, o.Old)
	}
}

// continuesAsFailover reports whether the old primary, whose agent has reported l, cannot shut down because it cannot
// write its files. unclean is true if the shutdown has failed or stands still.
func (p *pass) continuesAsFailover(o *cluster.Operation, l *cluster.Local, unclean bool) bool {
	if l == nil {
		return false
	}
	storageFailed := unclean && l.Storage != ""
	return o.Forced || storageFailed
}

// finishRestartPhase ends a failed switchover, an upgrade or a restart in place when the old primary is running as a
// primary again, or has failed to restart.
func finishRestartPhase(p *pass) {
	o := p.state.Operation
	if o == nil || o.Phase != cluster.PhaseRestart {
		return
	}
	old := p.state.Backend(o.Old)
	seen, ok := p.readyObservation(old)
	upgraded := o.Kind == cluster.MajorUpgrade && p.state.Upgrade.Committed
	intended := o.InPlace() || upgraded
	isBack := ok && p.seenAsPrimary(seen) && seen.Timeline == p.state.Timeline
	givenUp := p.withoutProgress(o.Old, p.timeInPhase()) >= p.in.StopWait || p.leftBehind(old)
	switch {
	case isBack && p.restartedFor(o, old):
		switch {
		case intended:
			p.adopt(seen, "it was restarted")
		case o.Kind == cluster.MajorUpgrade:
			p.propose(cluster.Command{
				Kind: cluster.KindAdoptPrimary, Backend: old.Name, Timeline: p.state.TimelineFor(seen), SystemID: seen.SystemID, Cause: &cause.Cause{Code: cause.UpgradeFailed},
			})
		default:
			p.adopt(seen, "the switchover failed")
		}
	case p.views[old.Name].down && givenUp:
		p.end("%s did not start again", o.Old)
	case intended:
		p.wait("%s: %s is being started again", o.Kind, o.Old)
	default:
		p.wait("%s failed: %s is being started again", o.Kind, o.Old)
	}
}

// restartedFor reports whether the agent has restarted the old primary for the operation o. It
// uses the agent's report, because a successful health probe may date from before the server was shut down.
func (p *pass) restartedFor(o *cluster.Operation, old *cluster.Backend) bool {
	l := p.agentReport(old)
	return l.ReportsOn(o) && l.Restarted && l.Server == cluster.ServerPrimary
}
