package failover

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// detachWait is how long a failover waits for the reachable standbys to disconnect from the old primary and
// report their final WAL positions. It then chooses among the standbys that have reported. The same delay
// applies before a blocked failover, or a rebuild whose agent is unreachable, is recorded as a problem.
const detachWait = 3 * time.Second

// stopOldWait is how long a failover waits for the agent of the lost primary to stop the server's remaining
// processes.
const stopOldWait = 300 * time.Millisecond

// rejoinWait is how long a member may take to find a leader that was elected in its absence.
const rejoinWait = 3 * time.Second

// agentStartWait is how long an agent may take, in addition to restart_wait, before it restarts a stopped
// server.
const agentStartWait = 5 * time.Second

// beginFailover starts a failover if another server can be promoted and the primary is down, cannot serve
// writes, or has been restarted as a standby.
func beginFailover(p *pass) {
	if p.state.Operation != nil {
		return
	}
	old := p.state.Backend(p.state.LastPrimary())
	if old == nil {
		return
	}
	demoted := false
	if p.state.Former == old.Name {
		o, ok := p.readyObservation(old)
		demoted = ok && o.Role == cluster.RoleStandby
	}
	if !p.views[old.Name].down && !demoted && !p.diskHangs(old) && p.whyUnusable(old) == "" {
		return
	}
	if why := p.whyNoFailover(old); why != "" {
		p.wait("%s is lost; %s", old.Name, why)
		return
	}
	p.propose(cluster.Command{
		Kind: cluster.KindBegin, Backend: old.Name, Operation: cluster.Failover, Reason: p.whyLost(old, demoted), Silent: p.silentFor(old),
		Logs: p.knownWALEnds(),
	})
}

// diskHangs reports whether writes to the disk of the recorded primary have hung for disk_wait. The server
// may still respond to queries from memory, but it cannot commit.
func (p *pass) diskHangs(old *cluster.Backend) bool {
	l := p.agentReport(old)
	// A DRBD disk is exempt. DRBD has its own timeouts, and deliberately suspends I/O until a change of the
	// disks is recorded in State.Disk.
	if p.state.OnDisk(old.Name) {
		return false
	}
	return l != nil && old.Name == p.state.Primary && p.in.DiskWait > 0 && l.DiskHangs >= p.in.DiskWait
}

// timeInPhase returns the time since the current failover or switchover last changed its phase or the standby
// to promote. It returns 0 if either has changed during this call of Decide.
func (p *pass) timeInPhase() time.Duration {
	a, b := p.in.State.Operation, p.state.Operation
	if a == nil || b == nil || a.ID != b.ID || a.Phase != b.Phase || a.Candidate != b.Candidate {
		return 0
	}
	return p.in.Now.Sub(p.in.Known.Phase)
}

// sinceRestartAllowed returns the time since a failover was aborted in order to let the lost primary's agent
// restart it. It returns false if no failover has been aborted since the cluster last had a primary.
func (p *pass) sinceRestartAllowed() (time.Duration, bool) {
	if was := p.in.State.Operation; was != nil && was.Kind == cluster.Failover && p.state.Operation == nil {
		return 0, true // the failover was aborted in this pass
	}
	return p.in.Now.Sub(p.in.Known.OldStarts), !p.in.Known.OldStarts.IsZero()
}

// isRestarting reports whether the agent is restarting the lost primary after an aborted failover, or is
// about to.
func (p *pass) isRestarting(old *cluster.Backend) bool {
	since, ok := p.sinceRestartAllowed()
	l := p.agentReport(old)
	switch {
	case !ok || l == nil || l.Trouble != "":
		return false
	case l.Server == cluster.ServerBusy, l.Server == cluster.ServerStarting:
		return since < p.in.StartWait
	}
	return p.canRestart(old) && since < 2*p.in.RestartWait+agentStartWait
}

// resumesFromFence reports whether the primary was fenced, that is, restarted as a standby because its member
// had no majority (S7), and its agent is about to make it the primary again. A new leader waits briefly for
// that agent's first report, because the election may have ended before the agent's member reconnected.
func (p *pass) resumesFromFence(old *cluster.Backend) bool {
	if old.Name != p.state.Primary || !p.managed() || !p.voter(old.Agent) {
		return false
	}
	r, reported := p.in.Reports[old.Agent]
	if !reported {
		o, ok := p.readyObservation(old)
		return ok && o.Role == cluster.RoleStandby && p.in.Now.Sub(p.in.Since) < rejoinWait
	}
	l := p.agentReport(old)
	if l == nil || !l.Fenced || l.Server == cluster.ServerPrimary || r.Fault != "" {
		return false
	}
	wait := p.in.RestartWait + agentStartWait
	// Wait longer for a server that is starting, because it is replaying WAL that may exist on no other
	// server.
	if l.Server == cluster.ServerStarting {
		wait = max(wait, p.in.StartWait)
	}
	return p.in.Now.Sub(p.in.Known.Fenced) < wait
}

// canRestart reports whether the lost primary is stopped and its agent could restart it.
func (p *pass) canRestart(old *cluster.Backend) bool {
	l := p.agentReport(old)
	return l != nil && l.Server == cluster.ServerStopped && !l.Marker && !old.Rebuild && l.SystemID == p.state.SystemID && l.Timeline == p.state.Timeline
}

// lostFor returns how long a lost server has been down. A server can also be lost without having the status
// down, for example if only its disk hangs. The result is then the time that the current operation has spent
// in its phase.
func (p *pass) lostFor(b *cluster.Backend) time.Duration {
	if b.Status == cluster.StatusDown {
		return p.timeInStatus(b)
	}
	return p.timeInPhase()
}

// downBeforeOperation returns how long the lost primary was down before the current failover began. Its agent
// had only that time to restart it, because an agent keeps the old primary stopped during a failover.
func (p *pass) downBeforeOperation(old *cluster.Backend) time.Duration {
	return p.in.Known.Began.Sub(p.in.Known.Status[old.Name])
}

// timeInStatus returns how long a backend has had its current status.
func (p *pass) timeInStatus(b *cluster.Backend) time.Duration {
	if was := p.in.State.Backend(b.Name); was == nil || was.Status != b.Status {
		return 0
	}
	return p.in.Now.Sub(p.in.Known.Status[b.Name])
}

func (p *pass) whyLost(old *cluster.Backend, demoted bool) string {
	if demoted {
		return "it is a standby now"
	}
	if why := p.storageErrorWhileDown(old); why != "" {
		return p.views[old.Name].whyDown() + "; " + rowCannotWrite + ": " + why
	}
	if l := p.agentReport(old); l != nil && l.CrashedAgain && p.views[old.Name].down {
		return cluster.CrashedTwice + "; " + p.views[old.Name].whyDown()
	}
	if l := p.views[old.Name]; l.down {
		return l.whyDown()
	}
	if !p.diskHangs(old) {
		return p.whyUnusable(old)
	}
	return fmt.Sprintf("disk hangs: neither a test write nor the pending WAL has reached the disk for %v", p.in.DiskWait)
}

// whyNoFailover returns the reason why the lost primary must not be replaced now, or "" if a failover can
// begin.
func (p *pass) whyNoFailover(old *cluster.Backend) string {
	switch {
	case !p.managed():
		return "pgproxy does not manage failover"
	case p.state.FailoverOff:
		return "failover is off"
	}
	if other := p.otherHost(old); other != nil {
		return p.whyNotMoved(old, other)
	}
	// Give a primary that was shut down cleanly time to come back. Use its agent's last report for this, even
	// if the agent has since stopped reporting.
	if l := p.in.Reports[old.Agent].Local; l != nil && l.Backend == old.Name && l.Server == cluster.ServerStopped && l.Clean {
		// A primary whose status is not down yet has used none of its restart_wait.
		if old.Status != cluster.StatusDown || p.timeInStatus(old) < p.in.RestartWait {
			return fmt.Sprintf("it was shut down cleanly and has %v to come back", p.in.RestartWait)
		}
		if l.Postmaster == cluster.PostmasterStopping && !p.standbyHasAllWAL(old) && p.timeInStatus(old) < p.in.StartWait {
			return "it is still sending its last WAL, which no standby has yet"
		}
	}
	if p.resumesFromFence(old) {
		return "it was fenced, and is being started as the primary again"
	}
	if p.isRestarting(old) {
		return "it is being started again"
	}
	if p.views[old.Name].seen < p.majority() && p.allStartedRecently() && !p.standbyHasAllWAL(old) {
		return fmt.Sprintf("it has not been seen since the members started, and has %v to come up", p.in.StartWait)
	}
	if o, ok := p.readyObservation(old); ok && o.Role == cluster.RoleStandby && p.mayBecomePrimary(old) {
		// The old primary now runs as a standby and can itself be promoted.
		return ""
	}
	var candidates []candidate
	for i := range p.state.Backends {
		if b := &p.state.Backends[i]; b.Name != old.Name && (p.mayBecomePrimary(b) || p.runsWithOldData(b)) {
			l := p.agentReport(b)
			candidates = append(candidates, candidate{name: b.Name, timeline: l.Timeline, end: l.End, history: l.History, rebuilding: b.Recovery != nil, unfit: p.unfitAsPrimary(b, l)})
		}
	}
	best, why := p.choose(candidates, old.Name)
	if best == nil {
		return "no standby can be promoted: " + why
	}
	if why := p.whyNotReplaced(old, *best, candidates); why != "" {
		return why
	}
	// The remaining checks postpone the failover if it is better to wait for the old primary to return. It
	// cannot return once the failover has begun, because its agent then keeps it stopped.
	//
	// A standby's lag does not postpone the failover in two cases. If the primary is running but unreachable,
	// a first failover begins immediately, which stops the server and has it restarted. A primary that is not
	// down, or that an operator has detached, is not expected to return.
	l := p.agentReport(old)
	starts := p.canRestart(old) || l != nil && (l.Server == cluster.ServerBusy || l.Server == cluster.ServerStarting)
	if best.rebuilding && starts && p.lostFor(old) < p.in.StartWait {
		return "it is being started again, and the only candidate " + best.name + " is waiting for a rebuild"
	}
	_, tried := p.sinceRestartAllowed()
	runs := l != nil && (l.Server == cluster.ServerPrimary || l.Server == cluster.ServerHung)
	returns := p.views[old.Name].down && old.Status != cluster.StatusDetached && (!runs || tried)
	if lag, _ := p.excessiveLag(*best, candidates, old, false); lag != "" && returns && p.lostFor(old) < p.in.StartWait {
		return fmt.Sprintf("it has %v to come back: %s", p.in.StartWait, lag)
	}
	return ""
}

// allStartedRecently reports whether all reachable members started less than start_wait ago, as after a power
// failure. The servers may then be starting too, and the last acknowledged commits may exist only on the
// primary. Witnesses are ignored because they may have a separate power supply.
func (p *pass) allStartedRecently() bool {
	for member, r := range p.in.Reports {
		if p.in.present(member) && !r.Witness && r.Up >= p.in.StartWait {
			return false
		}
	}
	return true
}

// standbyHasAllWAL reports whether the old primary was shut down cleanly and a promotable standby has all of
// its WAL.
func (p *pass) standbyHasAllWAL(old *cluster.Backend) bool {
	l := p.agentReport(old)
	if l == nil || l.Server != cluster.ServerStopped || !l.Clean || l.End == 0 || l.Timeline != p.state.Timeline {
		return false
	}
	return slices.ContainsFunc(p.activeBackends(), func(b *cluster.Backend) bool {
		standby := p.agentReport(b)
		return b.Name != old.Name && p.mayBecomePrimary(b) && standby.Timeline == l.Timeline && standby.End >= l.End
	})
}

// mayBecomePrimary reports whether b is a working standby that could be promoted, judging by its agent's
// latest report. The standby may still be receiving WAL.
func (p *pass) mayBecomePrimary(b *cluster.Backend) bool {
	l := p.agentReport(b)
	return l != nil && eligible(b, l) && p.onRecordedHistory(b, l)
}

// runsWithOldData reports whether b is being rebuilt but is still a working standby on its old data. Such a
// server can be promoted if no other standby qualifies.
func (p *pass) runsWithOldData(b *cluster.Backend) bool {
	l := p.agentReport(b)
	return l != nil && b.Recovery != nil && !b.Rebuild && !l.Rebuilt && !l.Marker && p.onRecordedHistory(b, l)
}

// onRecordedHistory reports whether b is a working standby of this cluster whose WAL has not diverged from
// the cluster's timeline history.
func (p *pass) onRecordedHistory(b *cluster.Backend, l *cluster.Local) bool {
	return l.Server == cluster.ServerStandby && l.SystemID == p.state.SystemID && !p.views[b.Name].down && p.state.Continues(l.Timeline, l.End, l.History)
}

// finishCheckpointPhase moves a switchover on to draining the primary, once the primary has written a
// checkpoint and the target has caught up. Clients are not affected until then. The checkpoint only shortens
// the shutdown. The switchover therefore continues if the checkpoint fails, and does not wait for it if
// writes are failing anyway.
func finishCheckpointPhase(p *pass) {
	o := p.state.Operation
	if o == nil || o.Phase != cluster.PhaseCheckpoint {
		return
	}
	l, target := p.agentReport(p.state.Backend(o.Old)), p.agentReport(p.state.Backend(o.Target))
	seen, ok := p.readyObservation(p.state.Backend(o.Target))
	far := p.bothAgentsReport(o) && !p.state.Shares(o.Old, o.Target) && (l.End > target.End+maxLag || ok && seen.LagBytes > maxLag)
	switch why := p.whyNoSwitchover(o, p.in.StopWait); {
	case why != "":
		p.end("%s", why)
	case far && p.timeInPhase() >= max(p.in.StopWait, p.in.PromoteWait):
		p.end("%s lags by more than %d MB", o.Target, maxLag>>20)
	case far:
		p.wait("%s: %s lags by more than %d MB", o.Kind, o.Target, maxLag>>20)
	case p.timeInPhase() < restoreCommandWait && p.standbyRestores():
		p.wait("%s: the standbys are suspending their restore_command", o.Kind)
	case p.bothAgentsReport(o) && (l.Operation == o.ID && (l.Flushed || l.Failed != "") || p.state.Outage != nil || p.storageFails(o)):
		p.advance(cluster.PhaseDrain, "", "")
	default:
		p.wait("%s: %s is writing a checkpoint", o.Kind, o.Old)
	}
}

// restoreCommandWait is how long a switchover waits for the standbys to suspend their restore_command.
// Clients are not blocked during that time.
const restoreCommandWait = 2 * time.Second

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
	} else if p.bothAgentsReport(o) && (p.allDrained(o.ID) || p.timeInPhase() >= p.in.Drain) {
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
	if p.state.Shares(o.Old, o.Target) {
		return p.whyNoDiskSwitchover(o, agents)
	}
	old, target := p.agentReport(p.state.Backend(o.Old)), p.agentReport(p.state.Backend(o.Target))
	seen, ready := p.readyObservation(p.state.Backend(o.Target))
	late := p.timeInPhase() >= agents
	switch {
	case p.views[o.Old].down, p.diskHangs(p.state.Backend(o.Old)):
		return o.Old + " is lost"
	case p.memberError(o.Old) != "", p.memberError(o.Target) != "":
		return cmp.Or(p.memberError(o.Old), p.memberError(o.Target))
	case old != nil && old.Server == cluster.ServerStandby:
		return o.Old + " runs as a standby"
	case target != nil && target.Server != cluster.ServerStandby || p.views[o.Target].down:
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

func (p *pass) allDrained(id uint64) bool {
	for _, member := range p.members() {
		if r := p.in.Reports[member]; !r.Witness && p.in.present(member) && r.Drained != id {
			return false
		}
	}
	return true
}

// finishBarrierPhase moves a failover or switchover to its next phase once no member can use the old primary
// anymore. No server may be promoted before then (S2).
func finishBarrierPhase(p *pass) {
	o := p.state.Operation
	if o == nil || o.Phase != cluster.PhaseBarrier {
		return
	}
	switch {
	case !p.in.BarrierPassed || p.in.State.Operation == nil || p.in.State.Operation.ID != o.ID:
		p.wait("%s: the members have not all stopped using the old primary", o.Kind)
	case o.Kind == cluster.Switchover:
		p.advance(cluster.PhaseStop, "", "")
	default:
		p.advance(cluster.PhaseDetach, "", "")
	}
}

// finishStopPhase orders the promotion of a switchover's target once the old primary has shut down cleanly
// and the target has all of its WAL. If that does not happen, it has the old primary restarted. If the old
// primary is lost or cannot write its files, a failover follows instead.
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
	mine := l != nil && l.Operation == o.ID
	unclean := mine && l.Failed != "" || p.timeInPhase() >= p.in.StopWait && !(mine && l.Stopped)
	switch {
	case p.state.Format >= cluster.FourthRelease && l != nil && (o.Forced || unclean && l.Storage != ""):
		p.advance(cluster.PhaseDetach, "", o.Old+" cannot write its files, and so cannot shut down cleanly")
	case mine && l.Failed != "":
		p.advance(cluster.PhaseRestart, "", l.Failed)
	case mine && l.Stopped && p.views[o.Target].down:
		p.advance(cluster.PhaseRestart, "", o.Target+" is lost")
	case mine && l.Stopped && target != nil && target.Timeline == p.state.Timeline && target.End >= l.End && l.End != 0:
		p.advance(cluster.PhasePromote, o.Target, "it has received all WAL")
	case l == nil && p.views[o.Old].down:
		// End the switchover. beginFailover then replaces the lost primary.
		p.end("%s is lost", o.Old)
	case p.timeInPhase() >= p.in.StopWait && mine && l.Stopped:
		p.advance(cluster.PhaseRestart, "", o.Target+" has not received all WAL in time")
	case p.timeInPhase() >= p.in.StopWait:
		p.advance(cluster.PhaseRestart, "", o.Old+" did not stop in time")
	default:
		p.wait("%s: %s is being stopped", o.Kind, o.Old)
	}
}

// finishRestartPhase ends a failed switchover when the old primary is running as a primary again, or has
// failed to restart.
func finishRestartPhase(p *pass) {
	o := p.state.Operation
	if o == nil || o.Phase != cluster.PhaseRestart {
		return
	}
	old := p.state.Backend(o.Old)
	seen, ok := p.readyObservation(old)
	switch {
	case ok && seen.Role == cluster.RolePrimary && p.sameCluster(seen) && seen.Timeline == p.state.Timeline && p.restarted(old, o.ID):
		p.adopt(seen, "the switchover failed")
	case p.views[old.Name].down && p.timeInPhase() >= p.in.StopWait:
		p.end("%s did not start again", o.Old)
	default:
		p.wait("%s failed: %s is being started again", o.Kind, o.Old)
	}
}

// restarted reports whether the agent has restarted the old primary for the operation with the given ID. It
// uses the agent's report, because a successful health probe may date from before the server was shut down.
func (p *pass) restarted(old *cluster.Backend, id uint64) bool {
	l := p.agentReport(old)
	return l != nil && l.Operation == id && l.Restarted && l.Server == cluster.ServerPrimary
}

// finishDetachPhase waits for the standbys to report their final WAL positions, and then orders the promotion
// of the most advanced one (S5). If none qualifies or the best is too far behind, it keeps waiting, or aborts
// the failover so that the old primary can return. For a primary on a DRBD disk, chooseDiskOwner decides
// instead.
func finishDetachPhase(p *pass) {
	o := p.state.Operation
	if o == nil || o.Phase != cluster.PhaseDetach {
		return
	}
	if p.mayStillWrite(p.state.Backend(o.Old)) && p.timeInPhase() < stopOldWait {
		p.wait("failover: %s is being stopped", o.Old)
		return
	}
	if p.state.OnDisk(o.Old) {
		p.chooseDiskOwner(o)
		return
	}
	late := p.timeInPhase() >= detachWait && p.in.Now.Sub(p.in.Since) >= detachWait
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		l := p.agentReport(b)
		switch {
		case late:
		case l == nil && p.awaitsAgentReport(b):
			p.wait("failover: the agent of %s does not report", b.Name)
			return
		case l != nil && eligible(b, l) && !(l.Operation == o.ID && l.Detached) && p.expectedToReport(b, l):
			p.wait("failover: %s has not reported its WAL position", b.Name)
			return
		}
	}
	old := p.state.Backend(o.Old)
	waited, tried := p.sinceRestartAllowed()
	reported := p.detachedCandidates(o)
	best, why := p.choose(reported, o.Old)
	if best != nil {
		lag, missing := p.excessiveLag(*best, reported, old, !tried && p.canRestart(old))
		lost := p.lostFor(old)
		switch {
		case lag != "" && p.canRestart(old) && (lost < p.in.StartWait || !tried && p.downBeforeOperation(old) < p.in.StartWait):
			p.end("%s; %s can be started again", lag, o.Old)
		case lag != "" && lost < p.in.StartWait:
			p.wait("failover: %s", lag)
			p.setNotReplaced(old, notReplacedYetPrefix+lag)
		default:
			reason := fmt.Sprintf("it has WAL up to %v on timeline %d", best.end, best.timeline)
			if lag != "" {
				reason += fmt.Sprintf("; %s, %d bytes", lag, missing)
			}
			p.advance(cluster.PhasePromote, best.name, reason)
		}
		return
	}
	if seen, ok := p.readyObservation(old); ok && seen.Role == cluster.RolePrimary && seen.Timeline == p.state.Timeline {
		p.end("%s is back, and %s", o.Old, why)
		return
	}
	if late && p.canRestart(old) && (!tried || waited >= p.in.StartWait) {
		p.end("%s; %s can be started again", why, o.Old)
		return
	}
	p.wait("failover: %s", why)
	if late {
		p.setNotReplaced(old, notReplacedPrefix+why)
	}
}

// detachedCandidates returns the standbys that have disconnected from the old primary and reported their
// final WAL position for the operation o. It omits a standby that is already being promoted.
func (p *pass) detachedCandidates(o *cluster.Operation) (all []candidate) {
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		if l := p.agentReport(b); l != nil && (eligible(b, l) || p.runsWithOldData(b)) && l.Operation == o.ID && l.Detached && l.SystemID == p.state.SystemID &&
			b.Name != o.Candidate && !p.views[b.Name].down {
			seen, _ := p.readyObservation(b)
			all = append(all, candidate{
				name: b.Name, timeline: l.Timeline, end: l.End, history: l.History, replayBacklog: seen.LagBytes / maxLag, order: i, rebuilding: b.Recovery != nil,
				unfit: p.unfitAsPrimary(b, l), target: b.Name == o.Target,
			})
		}
	}
	return all
}

// eligible reports whether a server's status allows its promotion: it is not detached, does not need a
// rebuild, is not being rebuilt, and has no unfinished rewind.
func eligible(b *cluster.Backend, l *cluster.Local) bool {
	return !b.Rebuild && b.Status != cluster.StatusDetached && b.Status != cluster.StatusRecovering && !l.Marker
}

// mayStillWrite reports whether the agent of the lost primary is reporting and has not stopped the server
// yet. The agent stops the server to protect clients that bypass pgproxy. The failover is safe even if the
// server keeps running.
func (p *pass) mayStillWrite(old *cluster.Backend) bool {
	l := p.agentReport(old)
	return l != nil && (l.Server == cluster.ServerPrimary || l.Server == cluster.ServerHung || l.Server == cluster.ServerBusy)
}

// awaitsAgentReport reports whether a failover should wait for the agent of a working standby that has no
// current report. A new leader waits for the agent's first report. With synchronous replication any leader
// waits, because the standby may have confirmed a commit before the State listed it as synchronous.
func (p *pass) awaitsAgentReport(b *cluster.Backend) bool {
	if b.Agent == "" || b.Rebuild || b.Status != cluster.StatusUp || p.views[b.Name].down {
		return false
	}
	_, reported := p.in.Reports[b.Agent]
	return !reported && p.in.present(b.Agent) || p.state.Sync.Method != cluster.SyncNone
}

// expectedToReport reports whether a failover can expect b to report its final WAL position, because b is a
// working standby of this cluster.
func (p *pass) expectedToReport(b *cluster.Backend, l *cluster.Local) bool {
	return l.Server == cluster.ServerStandby && !p.views[b.Name].down && l.SystemID == p.state.SystemID
}

// adoptPromotedCandidate records the standby that is being promoted as the new primary, once its promotion
// has succeeded.
func adoptPromotedCandidate(p *pass) {
	o := p.state.Operation
	if o == nil || o.Phase != cluster.PhasePromote {
		return
	}
	b := p.state.Backend(o.Candidate)
	l := p.agentReport(b)
	if l != nil && l.Operation == o.ID && l.Promoted && (l.Timeline > p.state.Timeline || p.state.Shares(o.Old, b.Name)) {
		p.propose(cluster.Command{
			Kind: cluster.KindAdoptPrimary, Backend: b.Name, Timeline: l.Timeline, SystemID: p.state.SystemID,
			History: l.History, Reason: o.Kind.String(),
		})
		return
	}
	if l != nil && b.Name == o.Old && l.Server == cluster.ServerPrimary && l.Timeline == p.state.Timeline {
		p.propose(cluster.Command{
			Kind: cluster.KindAdoptPrimary, Backend: b.Name, Timeline: l.Timeline, SystemID: p.state.SystemID,
			Reason: "it was a standby for a moment and is the primary again",
		})
		return
	}
	// The agent may have died right after it promoted the server. Without its report, rely on the members'
	// probes.
	if seen, ok := p.readyObservation(b); l == nil && ok && seen.Role == cluster.RolePrimary && p.sameCluster(seen) && seen.Timeline > p.state.Timeline {
		p.adopt(seen, o.Kind.String()+", its agent does not report")
		return
	}
	p.wait("%s: %s is being promoted", o.Kind, b.Name)
}

// abandonFailedCandidate gives up on a standby whose promotion has failed or takes too long, provided that
// another standby can be promoted or the old primary can return.
func abandonFailedCandidate(p *pass) {
	o := p.state.Operation
	if o == nil || o.Phase != cluster.PhasePromote {
		return
	}
	if p.state.OnDisk(o.Candidate) {
		p.abandonDiskCandidate(o)
		return
	}
	b := p.state.Backend(o.Candidate)
	l := p.agentReport(b)
	why, slow := "", false
	switch {
	case l != nil && l.Operation == o.ID && l.Promoted:
		return
	case l != nil && l.Operation == o.ID && l.Failed != "":
		why = l.Failed
	case p.views[b.Name].down:
		why = "it is lost"
	case p.timeInPhase() >= p.in.PromoteWait:
		why, slow = fmt.Sprintf("not promoted within %v", p.in.PromoteWait), l != nil || p.in.Now.Sub(p.lastReport(b.Agent)) < p.in.StartWait
	default:
		return
	}
	if p.state.OnDisk(o.Old) {
		p.abandonFallbackStandby(b, why, slow)
		return
	}
	for i := range p.state.Backends {
		if other := &p.state.Backends[i]; other.Name != b.Name && other.Name != o.Old && p.mayBecomePrimary(other) && p.canReplaceCandidate(o, other, slow) {
			p.propose(cluster.Command{Kind: cluster.KindAbandon, Backend: b.Name, Reason: why})
			return
		}
	}
	if (!slow || o.Kind == cluster.Switchover) && p.timeInPhase() >= p.in.StopWait && p.oldPrimaryCanReturn(o) {
		p.propose(cluster.Command{Kind: cluster.KindAbandon, Backend: b.Name, Reason: why + "; " + o.Old + " can come back"})
		return
	}
	if slow {
		p.wait("%s: %s is replaying WAL, and no other server has as much WAL", o.Kind, b.Name)
		p.setNotReplaced(p.state.Backend(o.Old), notReplacedYetPrefix+b.Name+" is still replaying WAL, and no other server has as much WAL")
		return
	}
	p.wait("%s: %s cannot be promoted (%s), and no other server can be", o.Kind, b.Name, why)
}

// canReplaceCandidate reports whether the standby that is being promoted (the candidate) may be given up in
// favor of other. The candidate is then rebuilt and loses its data, so these rules apply:
//   - If slow is true, the candidate is still replaying WAL. Another standby must have at least as much WAL.
//   - With asynchronous replication, a lost candidate gets start_wait to return if other is far behind it.
//     There is no such wait in a switchover whose old primary can be restarted.
//   - With synchronous replication, another server must have all acknowledged commits.
func (p *pass) canReplaceCandidate(o *cluster.Operation, other *cluster.Backend, slow bool) bool {
	best, _ := p.choose(p.detachedCandidates(o), o.Old)
	end := p.knownWALEnd(o.Candidate)
	switch {
	case slow:
		return best != nil && end > 0 && best.end >= end
	case p.state.Sync.Method == cluster.SyncNone:
		return end <= p.agentReport(other).End+maxLag || o.Kind == cluster.Switchover && p.canRestart(p.state.Backend(o.Old)) ||
			p.lostFor(p.state.Backend(o.Candidate)) >= p.in.StartWait
	}
	return best != nil || o.Kind == cluster.Switchover && end > 0 && p.agentReport(other).End >= end || p.canRestart(p.state.Backend(o.Old))
}

// oldPrimaryCanReturn reports whether the old primary is running as a standby or can be restarted. It still
// has all acknowledged commits, because no client has written to the server that is being promoted.
func (p *pass) oldPrimaryCanReturn(o *cluster.Operation) bool {
	old := p.state.Backend(o.Old)
	return p.mayBecomePrimary(old) || p.canRestart(old)
}

func (p *pass) advance(to cluster.Phase, candidate, reason string) {
	c := cluster.Command{Kind: cluster.KindAdvance, Phase: to, Backend: candidate, Reason: reason}
	if candidate != "" {
		c.Chosen = p.syncStandbysFor(candidate)
	}
	c.Forced = to == cluster.PhaseDrain && p.storageFails(p.state.Operation)
	// Record the servers' WAL positions for a later leader. That is unnecessary in PhaseDrain, when the
	// cluster still has a primary.
	if to != cluster.PhaseDrain {
		c.Logs = p.knownWALEnds()
	}
	p.propose(c)
}

func (p *pass) end(reason string, args ...any) {
	p.propose(cluster.Command{Kind: cluster.KindEnd, Reason: fmt.Sprintf(reason, args...)})
}
