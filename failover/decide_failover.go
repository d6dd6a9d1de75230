package failover

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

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
	lost := p.views[old.Name].down || demoted || p.restored(old)
	if !lost && !p.cannotServeWrites(old) {
		return
	}
	if why := p.whyNoFailover(old); why != nil {
		p.wait("%s is lost; %s", old.Name, why)
		return
	}
	p.propose(cluster.Command{
		Kind: cluster.KindBegin, Backend: old.Name, Operation: cluster.Failover, Cause: p.whyLost(old, demoted), Silent: p.silentFor(old),
		Logs: p.knownWALEnds(),
	})
}

// cannotServeWrites reports whether b is the primary and matches the row "cannot write" or "unreachable" (S4).
func (p *pass) cannotServeWrites(b *cluster.Backend) bool {
	return p.diskHangs(b) || p.whyUnusable(b) != nil
}

// watchesWrites reports whether failover.disk_wait allows the replacement of a primary that cannot write.
func (p *pass) watchesWrites() bool { return p.in.timers().DiskWait() > 0 }

// diskHangs reports whether writes to the disk of the recorded primary have hung for disk_wait. The server
// may still respond to queries from memory, but it cannot commit.
func (p *pass) diskHangs(old *cluster.Backend) bool {
	l := p.agentReport(old)
	// A DRBD disk is exempt. DRBD has its own timeouts, and deliberately suspends I/O until a change of the
	// disks is recorded in State.Disk.
	if p.state.OnDisk(old.Name) {
		return false
	}
	hangs := l != nil && l.DiskHangs >= p.in.timers().DiskHangs()
	return old.Name == p.state.Primary && p.watchesWrites() && hangs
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
		return p.withoutProgress(old.Name, since) < p.in.StartWait
	}
	return p.canRestart(old) && since < 2*p.in.RestartWait+timing.AgentStart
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
		return ok && o.Role == cluster.RoleStandby && p.in.Now.Sub(p.in.Since) < p.in.timers().Rejoin()
	}
	l := p.agentReport(old)
	if !l.StillFenced() || r.Fault != "" {
		return false
	}
	wait := p.in.RestartWait + timing.AgentStart
	// Wait longer for a server that is starting, because it is replaying WAL that may exist on no other
	// server.
	if l.ServerIs(cluster.ServerStarting, cluster.ServerBusy) {
		wait = max(wait, p.in.StartWait)
	}
	return p.withoutProgress(old.Name, p.in.Now.Sub(p.in.Known.Fenced)) < wait
}

// canRestart reports whether the lost primary is stopped and its agent could restart it.
func (p *pass) canRestart(old *cluster.Backend) bool {
	l := p.agentReport(old)
	if !l.ServerIs(cluster.ServerStopped) {
		return false
	}
	dataIntact := !l.Marker && !old.Rebuild
	return dataIntact && p.state.OnTimeline(l.SystemID, l.Timeline)
}

// lostFor returns how long a lost server has been down. A server can also be lost without having the status
// down, for example if only its disk hangs. The result is then the time that the current operation has spent
// in its phase.
func (p *pass) lostFor(b *cluster.Backend) time.Duration {
	if b.Status == cluster.StatusDown || p.restored(b) {
		return p.timeInStatus(b)
	}
	return p.timeInPhase()
}

// downBeforeOperation returns how long the lost primary was down before the current failover began. Its agent
// had only that time to restart it, because an agent keeps the old primary stopped during a failover.
func (p *pass) downBeforeOperation(old *cluster.Backend) time.Duration {
	return p.in.Known.Began.Sub(p.in.Known.Status[old.Name])
}

func (p *pass) whyLost(old *cluster.Backend, demoted bool) *cause.Cause {
	if p.restored(old) {
		return &cause.Cause{Code: cause.Restored}
	}
	if demoted {
		return &cause.Cause{Code: cause.Demoted}
	}
	if why := p.storageErrorWhileDown(old); why != "" {
		return &cause.Cause{Code: cause.DownAndCannotWrite, Inner: p.views[old.Name].whyDown(), Quote: why}
	}
	if l := p.agentReport(old); l != nil && l.CrashedAgain && p.views[old.Name].down {
		return &cause.Cause{Code: cause.CrashedTwice, Inner: p.views[old.Name].whyDown()}
	}
	if l := p.views[old.Name]; l.down {
		return l.whyDown()
	}
	if !p.diskHangs(old) {
		return p.whyUnusable(old)
	}
	return &cause.Cause{Code: cause.DiskHangs, Duration: p.in.timers().DiskWait()}
}

// whyNoFailover returns the reason why the lost primary must not be replaced now, or nil if a failover can
// begin.
func (p *pass) whyNoFailover(old *cluster.Backend) *cause.Cause {
	switch {
	case !p.managed():
		return cause.Quote("pgproxy does not manage failover")
	case p.state.FailoverOff:
		return cause.Quote("failover is off")
	case p.state.OldVersion() != nil && !slices.ContainsFunc(p.state.Backends, func(b cluster.Backend) bool { return b.Name != old.Name && !b.Rebuild }):
		return p.whyNoneUpgraded(old)
	}
	if other := p.otherHost(old); other != nil {
		return cause.Quote(p.whyNotMoved(old, other))
	}
	// Give a primary that was shut down cleanly time to come back. Use its agent's last report for this, even
	// if the agent has since stopped reporting.
	if l := p.in.Reports[old.Agent].Local; l.Describes(old) && l.StoppedCleanly() && !p.restored(old) {
		// A primary whose status is not down yet has used none of its restart_wait.
		if old.Status != cluster.StatusDown || p.timeInStatus(old) < p.in.RestartWait {
			return cause.Quote(fmt.Sprintf("it was shut down cleanly and has %v to come back", p.in.RestartWait))
		}
		if l.Postmaster == cluster.PostmasterStopping && !p.standbyHasAllWAL(old) && min(p.timeInStatus(old), p.in.Now.Sub(p.in.Known.Received)) < p.in.StartWait {
			return cause.Quote("it is still sending its last WAL, which no standby has yet")
		}
	}
	if p.resumesFromFence(old) {
		return cause.Quote("it was fenced, and is being started as the primary again")
	}
	if p.isRestarting(old) {
		return cause.Quote("it is being started again")
	}
	if why := p.awaitsStart(old); why != nil {
		return why
	}
	if o, ok := p.readyObservation(old); ok && o.Role == cluster.RoleStandby && p.mayBecomePrimary(old) {
		// The old primary now runs as a standby and can itself be promoted.
		return nil
	}
	var candidates []candidate
	for i := range p.state.Backends {
		if b := &p.state.Backends[i]; b.Name != old.Name && p.mayBeCandidate(b) {
			l := p.agentReport(b)
			candidates = append(candidates, candidate{
				name: b.Name, timeline: l.Timeline, end: l.End, history: l.History, rebuilding: b.Recovery != nil, unfit: p.unfitAsPrimary(b, l),
				preference: b.Preference,
			})
		}
	}
	best, why := p.choose(candidates, old.Name)
	if best == nil {
		why = &cause.Cause{Code: cause.NoCandidate, Inner: why}
		// Name the repeat rule first. While it refuses a failover, the standbys may cease to be synchronous.
		if repeated := p.whyNotReplaced(old, nil, nil); repeated != nil {
			return &cause.Cause{Code: cause.Both, Inner: repeated, Next: why}
		}
		return why
	}
	if why := p.whyNotReplaced(old, best, candidates); why != nil {
		return why
	}
	// The remaining checks postpone the failover if it is better to wait for the old primary to return. It
	// cannot return once the failover has begun, because its agent then keeps it stopped.
	//
	// A standby's lag does not postpone the failover in two cases. If the primary is running but unreachable,
	// a first failover begins immediately, which stops the server and has it restarted. A primary that is not
	// down, or that an operator has detached, is not expected to return.
	l := p.agentReport(old)
	starts := p.canRestart(old) || l.ServerIs(cluster.ServerBusy, cluster.ServerStarting)
	if best.rebuilding && starts && p.lostFor(old) < p.in.StartWait {
		return cause.Quote("it is being started again, and the only candidate " + best.name + " is waiting for a rebuild")
	}
	_, tried := p.sinceRestartAllowed()
	needsStopFirst := l.ServerIs(cluster.ServerPrimary, cluster.ServerHung) && !tried
	stopsFirst := p.views[old.Name].down && needsStopFirst
	if why := p.allBeyondMaxLoss(*best, candidates); why != nil && !stopsFirst {
		return why
	}
	returns := p.views[old.Name].down && old.Status != cluster.StatusDetached && !needsStopFirst
	if lag, _ := p.excessiveLag(*best, candidates, old, false); lag != "" && returns && p.lostFor(old) < p.in.StartWait {
		return cause.Quote(fmt.Sprintf("it has %v to come back: %s", p.in.StartWait, lag))
	}
	return nil
}

// standbyHasAllWAL reports whether the old primary was shut down cleanly and a promotable standby has all of
// its WAL.
func (p *pass) standbyHasAllWAL(old *cluster.Backend) bool {
	l := p.agentReport(old)
	finalPositionKnown := l.StoppedCleanly() && l.End != 0 && l.Timeline == p.state.Timeline
	if !finalPositionKnown {
		return false
	}
	mayHaveLostWAL := p.restored(old) || l.Comparison.Pending || l.Comparison.Ahead != ""
	if mayHaveLostWAL {
		return false
	}
	return slices.ContainsFunc(p.activeBackends(), func(b *cluster.Backend) bool {
		return p.mayPromote(b) && p.agentReport(b).HasWAL(l.Timeline, l.End)
	})
}

// mayBecomePrimary reports whether b is a working standby that could be promoted, judging by its agent's
// latest report. The standby may still be receiving WAL.
func (p *pass) mayBecomePrimary(b *cluster.Backend) bool {
	l := p.agentReport(b)
	return l != nil && b.EligibleWith(l) && p.onRecordedHistory(b, l)
}

// mayPromote is like mayBecomePrimary, but excludes a standby with failover_priority 0.
func (p *pass) mayPromote(b *cluster.Backend) bool {
	return b.Preference.Promotable() && p.mayBecomePrimary(b)
}

// mayBeCandidate is like mayBecomePrimary, but includes a standby that still has its old data during a rebuild.
func (p *pass) mayBeCandidate(b *cluster.Backend) bool {
	return p.mayBecomePrimary(b) || p.runsWithOldData(b)
}

// runsWithOldData reports whether b is being rebuilt but is still a working standby on its old data. Such a
// server can be promoted if no other standby qualifies.
func (p *pass) runsWithOldData(b *cluster.Backend) bool {
	l := p.agentReport(b)
	if l == nil || b.Recovery == nil {
		return false
	}
	oldDataIntact := !b.Rebuild && !l.Rebuilt && !l.Marker
	return oldDataIntact && p.onRecordedHistory(b, l)
}

// onRecordedHistory reports whether b is a working standby of this cluster whose WAL has not diverged from
// the cluster's timeline history.
func (p *pass) onRecordedHistory(b *cluster.Backend, l *cluster.Local) bool {
	return p.state.OwnStandby(l) && !p.views[b.Name].down && p.state.Continues(l.Timeline, l.End, l.History)
}
