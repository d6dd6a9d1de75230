package failover

import (
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/cause"
	"github.com/pgproxy/pgproxy/internal/cluster"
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
	a, b := p.in.State.Operation, p.state.Operation
	if a == nil || b == nil || a.ID != b.ID || a.Phase != b.Phase || a.Candidate != b.Candidate {
		return 0
	}
	return p.in.Now.Sub(p.in.Known.Phase)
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
		case l != nil && eligible(b, l) && !(l.Operation == o.ID && l.Detached) && p.expectedToReport(b, l):
			p.wait("failover: %s has not reported its WAL position", b.Name)
			return
		}
	}
	old := p.state.Backend(o.Old)
	if catchUp != nil && catchUp.Limited {
		p.wait("failover: %s", describeCatchUp(catchUp))
		return
	} else if catchUp != nil {
		p.waitForCandidate(old, late, cause.Quote(fmt.Sprintf("%s; to give up that WAL, run pgproxy detach %s", describeCatchUp(catchUp), catchUp.Source)))
		return
	}
	_, tried := p.sinceRestartAllowed()
	reported := p.detachedCandidates(o)
	best, why := p.choose(reported, o.Old)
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
		lag, missing := p.excessiveLag(*best, reported, old, !tried && p.canRestart(old))
		lost := p.lostFor(old)
		switch {
		case lag != "" && p.canRestart(old) && (lost < p.in.StartWait || !tried && p.downBeforeOperation(old) < p.in.StartWait):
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
	if seen, ok := p.readyObservation(old); ok && seen.Role == cluster.RolePrimary && seen.Timeline == p.state.Timeline && !p.state.Forsaken(old.Name) {
		p.endFor(cause.PrimaryIsBack, old, why)
		return
	}
	if late && p.canRestart(old) && (!tried || waited >= p.in.StartWait) {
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
		if l := p.agentReport(b); l != nil && (eligible(b, l) || p.runsWithOldData(b)) && l.Operation == o.ID && l.Detached && l.SystemID == p.state.SystemID &&
			b.Name != o.Candidate && !p.views[b.Name].down {
			seen, _ := p.readyObservation(b)
			all = append(all, candidate{
				name: b.Name, timeline: l.Timeline, end: l.End, history: l.History, replayBacklog: seen.LagBytes / maxLag, order: i, rebuilding: b.Recovery != nil,
				unfit: p.unfitAsPrimary(b, l), target: b.Name == o.Target, preference: b.Preference, copies: p.readyCopies(l), mismatches: l.Mismatches(),
				near: p.state.SameSite(b.Name, o.Old), replay: l.ReplayTime, replays: l.Work.Kind == cluster.WorkReplay,
			})
		}
	}
	return all
}

// eligible reports whether a server's status allows its promotion: it is not detached, does not need a
// rebuild, is not being rebuilt, and has no unfinished rewind or replay of a restored backup.
func eligible(b *cluster.Backend, l *cluster.Local) bool {
	return !b.Rebuild && b.Status != cluster.StatusDetached && b.Status != cluster.StatusRecovering && !l.Marker && !l.Replaying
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
	case l != nil && l.Operation == o.ID && l.Promoted:
		return
	case l != nil && l.Operation == o.ID && l.Failed != "":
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
	for i := range p.state.Backends {
		other := &p.state.Backends[i]
		allowed := other.Preference.Promotable() || other.Name == p.acceptedStandby()
		if other.Name != b.Name && other.Name != o.Old && allowed && p.mayBecomePrimary(other) && p.canReplaceCandidate(o, other, slow) {
			p.propose(cluster.Command{Kind: cluster.KindAbandon, Backend: b.Name, Reason: why})
			return
		}
	}
	if (!slow || o.Kind.Planned()) && p.timeInPhase() >= p.in.StopWait && p.oldPrimaryCanReturn(o) {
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
	switch {
	case slow:
		return best != nil && end > 0 && best.end >= end
	case o.Kind == cluster.MajorUpgrade:
		return end > 0 && p.agentReport(other).End >= end || other.Name == p.acceptedStandby()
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
