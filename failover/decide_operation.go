package failover

import (
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// detachWait is how long a failover waits for the reachable standbys to disconnect from the old primary and
// report their final WAL positions. It then chooses among the standbys that have reported. The same delay
// applies before a blocked failover is recorded as a problem.
const detachWait = 3 * time.Second

// stopOldWait is how long a failover waits for the agent of the lost primary to stop the server's remaining
// processes.
const stopOldWait = 300 * time.Millisecond

// timeInPhase returns the time since the current failover or switchover last changed its phase or the standby
// to promote. It returns 0 if either has changed during this call of Decide.
func (p *pass) timeInPhase() time.Duration {
	if !sameStep(p.in.State.Operation, p.state.Operation) {
		return 0
	}
	return p.in.Now.Sub(p.in.Known.Phase)
}

// sameOperation reports whether a and b describe one operation. It returns false if either is nil.
func sameOperation(a, b *cluster.Operation) bool { return a != nil && b != nil && a.ID == b.ID }

// sameStep is like sameOperation, but also requires the same phase and candidate.
func sameStep(a, b *cluster.Operation) bool {
	return sameOperation(a, b) && a.Phase == b.Phase && a.Candidate == b.Candidate
}

// timeInStatus returns how long a backend has had its current status.
func (p *pass) timeInStatus(b *cluster.Backend) time.Duration {
	if was := p.in.State.Backend(b.Name); was == nil || was.Status != b.Status {
		return 0
	}
	return p.in.Now.Sub(p.in.Known.Status[b.Name])
}

// restoreCommandWait is how long a switchover waits for the standbys to suspend their restore_command.
// Clients are not blocked during that time.
const restoreCommandWait = 2 * time.Second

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
	case o.Kind.Planned():
		p.advance(cluster.PhaseStop, "", "")
	default:
		p.advance(cluster.PhaseDetach, "", "")
	}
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
	if p.yieldsToStart(p.state.Backend(o.Old)) {
		return
	}
	late := p.timeInPhase() >= detachWait && p.in.Now.Sub(p.in.Since) >= detachWait
	catchUp := p.awaitedCatchUp(o)
	// A standby that has not fetched the WAL in time has to detach again, because it may be the synchronous one.
	if overdue, began := p.fetchOverdue(); began && overdue >= 0 && overdue < detachWait {
		late = false
	}
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		l := p.agentReport(b)
		switch {
		case late && !p.detachesSlowly(l), catchUp != nil:
		case l == nil && p.awaitsAgentReport(b):
			p.wait("failover: the agent of %s does not report", b.Name)
			return
		case p.expectedToReport(b, l) && b.EligibleWith(l) && !l.DetachedFor(o):
			p.wait("failover: %s has not reported its WAL position", b.Name)
			return
		}
	}
	old := p.state.Backend(o.Old)
	if catchUp != nil && catchUp.Limited {
		p.wait("failover: %s", p.describeCatchUp(catchUp))
		return
	} else if catchUp != nil {
		p.waitForCandidate(old, late, cause.Quote(fmt.Sprintf("%s; to give up that WAL, run pgproxy detach %s", p.describeCatchUp(catchUp), catchUp.Source)))
		return
	}
	_, tried := p.sinceRestartAllowed()
	reported := p.detachedCandidates(o)
	best, why := p.choose(reported, o.Old)
	if best != nil {
		if why = p.beyondMaxLoss(best.name, best.end); why != nil {
			best = nil
		}
	}
	if best != nil && p.beginLimitedCatchUp(best, reported, o) {
		return
	}
	if best != nil && best.source != "" {
		if best = p.beginCatchUp(best, reported, o.Old); best == nil {
			return
		}
	}
	if best != nil {
		best = p.soonestOfEquals(best, reported, o.Old)
		// A blocked primary that has shut down cleanly could not send its last WAL after a restart either.
		lag, missing := p.excessiveLag(*best, reported, old, !tried && p.canRestart(old) && !forBlockage(o))
		lost := p.lostFor(old)
		hadNoTimeToRestart := !tried && p.downBeforeOperation(old) < p.in.StartWait
		deservesRestart := lost < p.in.StartWait || hadNoTimeToRestart
		switch {
		case lag != "" && p.canRestart(old) && deservesRestart:
			p.endFor(cause.PrimaryCanRestart, old, cause.Quote(lag))
		case lag != "" && lost < p.in.StartWait:
			p.wait("failover: %s", lag)
			p.setNotReplaced(old, cause.NotReplacedYet, cause.Quote(lag))
		default:
			reason := fmt.Sprintf("it has WAL up to %v on timeline %d", best.end, best.timeline)
			if lag != "" {
				reason += fmt.Sprintf("; %s, %d bytes", lag, missing)
			}
			p.advance(cluster.PhasePromote, best.name, reason)
		}
		return
	}
	p.waitForCandidate(old, late, why)
}

// waitForCandidate keeps a failover waiting for the given reason, or aborts it if the old primary can return.
// The argument late is true once the standbys have had detachWait to report.
func (p *pass) waitForCandidate(old *cluster.Backend, late bool, why *cause.Cause) {
	waited, tried := p.sinceRestartAllowed()
	seen, ok := p.readyObservation(old)
	isBack := ok && seen.Role == cluster.RolePrimary && seen.Timeline == p.state.Timeline
	if isBack && !p.state.Forsaken(old.Name) {
		p.endFor(cause.PrimaryIsBack, old, why)
		return
	}
	justTried := tried && waited < p.in.StartWait
	if late && p.canRestart(old) && !justTried {
		p.endFor(cause.PrimaryCanRestart, old, why)
		return
	}
	p.wait("failover: %s", why)
	if late {
		p.setNotReplaced(old, cause.NotReplaced, why)
	}
}

// detachedCandidates returns the standbys that have disconnected from the old primary and reported their
// final WAL position for the operation o. It omits a standby that is already being promoted.
func (p *pass) detachedCandidates(o *cluster.Operation) (all []candidate) {
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		l := p.agentReport(b)
		if !l.DetachedFor(o) || l.SystemID != p.state.SystemID {
			continue
		}
		dataUsable := b.EligibleWith(l) || p.runsWithOldData(b)
		if dataUsable && b.Name != o.Candidate && !p.views[b.Name].down {
			seen, _ := p.readyObservation(b)
			all = append(all, candidate{
				name: b.Name, timeline: l.Timeline, end: l.End, history: l.History, replayBacklog: seen.LagBytes / maxLag, order: i, rebuilding: b.Recovery != nil,
				unfit: p.unfitAsPrimary(b, l), target: b.Name == o.Target, preference: b.Preference, copies: p.readyCopies(l), mismatches: p.drawbacks(b),
				near: p.state.SameSite(b.Name, o.Old), replay: l.ReplayTime, replays: l.Work.Kind == cluster.WorkReplay,
			})
		}
	}
	return all
}

// mayStillWrite reports whether the agent of the lost primary is reporting and has not stopped the server
// yet. The agent stops the server to protect clients that bypass pgproxy. The failover is safe even if the
// server keeps running.
func (p *pass) mayStillWrite(old *cluster.Backend) bool {
	return p.agentReport(old).ServerIs(cluster.ServerPrimary, cluster.ServerHung, cluster.ServerBusy)
}

// awaitsAgentReport reports whether a failover should wait for the agent of a working standby that has no
// current report. A new leader waits for the agent's first report. With synchronous replication any leader
// waits, because the standby may have confirmed a commit before the State listed it as synchronous.
func (p *pass) awaitsAgentReport(b *cluster.Backend) bool {
	works := !b.Rebuild && b.Status == cluster.StatusUp && !p.views[b.Name].down
	if b.Agent == "" || !works {
		return false
	}
	return p.in.awaitsFirstReport(b.Agent) || p.state.Sync.Method != cluster.SyncNone
}

// expectedToReport reports whether a failover can expect b to report its final WAL position, because b is a
// working standby of this cluster. l may be nil.
func (p *pass) expectedToReport(b *cluster.Backend, l *cluster.Local) bool {
	return p.state.OwnStandby(l) && !p.views[b.Name].down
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
	newTimeline := l != nil && l.Timeline > p.state.Timeline
	succeedsOld := newTimeline || p.state.Shares(o.Old, b.Name)
	if l.ReportsOn(o) && l.Promoted && succeedsOld {
		p.propose(cluster.Command{
			Kind: cluster.KindAdoptPrimary, Backend: b.Name, Timeline: l.Timeline, SystemID: p.state.SystemID,
			History: l.History, Reason: o.Kind.String(), Promoted: new(l.Promotion),
		})
		return
	}
	if b.Name == o.Old && l.IsPrimaryOn(p.state.Timeline) {
		p.propose(cluster.Command{
			Kind: cluster.KindAdoptPrimary, Backend: b.Name, Timeline: l.Timeline, SystemID: p.state.SystemID,
			Reason: "it was a standby for a moment and is the primary again",
		})
		return
	}
	// The agent may have died right after it promoted the server. Without its report, rely on the members'
	// probes.
	seen, ok := p.readyObservation(b)
	seenPromoted := ok && p.seenAsPrimary(seen) && seen.Timeline > p.state.Timeline
	if l == nil && seenPromoted {
		p.adopt(seen, o.Kind.String()+", its agent does not report")
		return
	}
	p.wait("%s: %s is being promoted", o.Kind, b.Name)
}

// abandonFailedCandidate gives up on a standby whose promotion has failed or stands still, provided that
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
	case l.ReportsOn(o) && l.Promoted:
		return
	case l.ReportsOn(o) && l.Failed != "":
		why = l.Failed
	case p.views[b.Name].down:
		why = "it is lost"
	case p.withoutProgress(b.Name, p.timeInPhase()) >= p.in.PromoteWait:
		why, slow = fmt.Sprintf("not promoted within %v", p.in.PromoteWait), l != nil || p.in.Now.Sub(p.lastReport(b.Agent)) < p.in.StartWait
	default:
		return
	}
	if p.state.OnDisk(o.Old) {
		p.abandonFallbackStandby(b, why, slow)
		return
	}
	var beyondLimit *cause.Cause
	for i := range p.state.Backends {
		other := &p.state.Backends[i]
		if other.Name == b.Name || other.Name == o.Old {
			continue
		}
		allowed := other.Preference.Promotable() || other.Name == p.acceptedStandby()
		if !allowed || !p.mayBecomePrimary(other) || !p.canReplaceCandidate(o, other, slow) {
			continue
		}
		// The candidate would be rebuilt, and may have the only copy of the commits that other lacks.
		if beyondLimit = p.beyondMaxLoss(other.Name, p.agentReport(other).End); beyondLimit == nil {
			p.propose(cluster.Command{Kind: cluster.KindAbandon, Backend: b.Name, Reason: why})
			return
		}
	}
	awaitsReplay := slow && !o.Kind.Planned()
	if !awaitsReplay && p.timeInPhase() >= p.in.StopWait && p.oldPrimaryCanReturn(o) {
		p.propose(cluster.Command{Kind: cluster.KindAbandon, Backend: b.Name, Reason: why + "; " + o.Old + " can come back"})
		return
	}
	if slow {
		p.wait("%s: %s is replaying WAL, and no other server has as much WAL", o.Kind, b.Name)
		p.setNotReplaced(p.state.Backend(o.Old), cause.NotReplacedYet, cause.Quote(b.Name+" is still replaying WAL, and no other server has as much WAL"))
		return
	}
	p.wait("%s: %s cannot be promoted (%s), and no other server can be", o.Kind, b.Name, why)
	if o.Kind == cluster.MajorUpgrade { // This problem also allows promote --accept-loss.
		p.setNotReplaced(p.state.Backend(o.Old), cause.NotReplaced, &cause.Cause{Code: cause.OnlyCopy, Standby: b.Name, Inner: cause.Quote(why)})
	} else if beyondLimit != nil {
		p.setNotReplaced(p.state.Backend(o.Old), cause.NotReplaced, beyondLimit)
	}
}

// canReplaceCandidate reports whether the standby that is being promoted (the candidate) may be given up in
// favor of other. The candidate is then rebuilt and loses its data, so these rules apply:
//   - If slow is true, the candidate is still replaying WAL. Another standby must have at least as much WAL.
//   - The rollback of an upgrade loses no commit unless an operator accepts that.
//   - With asynchronous replication, a lost candidate gets start_wait to return if other is far behind it.
//     There is no such wait in a switchover whose old primary can be restarted.
//   - With synchronous replication, another server must have all acknowledged commits.
func (p *pass) canReplaceCandidate(o *cluster.Operation, other *cluster.Backend, slow bool) bool {
	best, _ := p.choose(p.detachedCandidates(o), o.Old)
	end := p.knownWALEnd(o.Candidate)
	hasAsMuchWAL := end > 0 && p.agentReport(other).End >= end
	oldCanRestart := p.canRestart(p.state.Backend(o.Old))
	switch {
	case slow:
		return best != nil && end > 0 && best.end >= end
	case o.Kind == cluster.MajorUpgrade:
		return hasAsMuchWAL || other.Name == p.acceptedStandby()
	case p.state.Sync.Method == cluster.SyncNone:
		farBehind := end > p.agentReport(other).End+maxLag
		canSwitchBack := o.Kind == cluster.Switchover && oldCanRestart
		waitedEnough := p.lostFor(p.state.Backend(o.Candidate)) >= p.in.StartWait
		return !farBehind || canSwitchBack || waitedEnough
	}
	hasFinalWAL := o.Kind == cluster.Switchover && hasAsMuchWAL
	return best != nil || hasFinalWAL || oldCanRestart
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
		c.Chosen, c.Slots = p.syncStandbysFor(candidate), p.planSlots(candidate)
	}
	if to == cluster.PhaseRestart && p.crashedInUpgrade() {
		c.Upgrade = &cluster.Upgrade{Crashed: true}
	}
	c.Forced = to == cluster.PhaseDrain && p.storageFails(p.state.Operation)
	// Record the servers' WAL positions for a later leader. That is unnecessary in PhaseDrain, when the
	// cluster still has a primary.
	if to != cluster.PhaseDrain {
		c.Logs = p.knownWALEnds()
	}
	p.propose(c)
}

// endFor aborts a failover so that the old primary can continue. why is the obstacle to the failover.
func (p *pass) endFor(code cause.Code, old *cluster.Backend, why *cause.Cause) {
	p.propose(cluster.Command{Kind: cluster.KindEnd, Cause: &cause.Cause{Code: code, Primary: old.Name, Inner: why}})
}

func (p *pass) end(reason string, args ...any) {
	p.propose(cluster.Command{Kind: cluster.KindEnd, Reason: fmt.Sprintf(reason, args...)})
}
