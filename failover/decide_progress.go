package failover

import (
	"cmp"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// recoveryWait is the least time that a primary gets for its crash recovery. Unlike a failover, a recovery needs no rewind.
const recoveryWait = 5 * time.Second

// awaitsReport reports whether the agent of a server is merely silent, or has yet to report to a new leader.
func (p *pass) awaitsReport(backend string) bool {
	member := p.state.Backend(backend).Agent
	return p.silent(member) || p.in.yetToReport(member)
}

// withoutProgress returns how much of a wait for a server has passed since its work last advanced.
func (p *pass) withoutProgress(backend string, waited time.Duration) time.Duration {
	switch r := p.in.Reports[p.state.Backend(backend).Agent]; {
	case p.awaitsReport(backend):
		return 0
	case r.Local == nil, r.Local.Crashed():
		// A crash has undone the progress.
	case r.Local.Work.Idle > 0:
		return min(waited, r.Local.Work.Idle+p.in.Now.Sub(r.At))
	}
	return waited
}

// stopOverdue reports whether the old primary's shutdown has not advanced for stop_wait, and the target has received no
// WAL in that time.
func (p *pass) stopOverdue(o *cluster.Operation) bool {
	return min(p.withoutProgress(o.Old, p.timeInPhase()), p.in.Now.Sub(p.in.Known.Received)) >= p.in.StopWait
}

// detachesSlowly reports whether a standby is replaying, and may need longer than detachWait. PostgreSQL stops the WAL
// receiver only between two records. l may be nil.
func (p *pass) detachesSlowly(l *cluster.Local) bool {
	replayAdvances := l != nil && l.Work.Kind == cluster.WorkReplay && l.Work.Idle < detachWait
	return replayAdvances && p.timeInPhase() < p.in.PromoteWait
}

// soonerStandby returns the standby that would accept writes clearly sooner than best if it had as much WAL, or nil if there
// is none. That never outweighs a matching host, a copy of a logical slot, or the old primary's site.
func soonerStandby(best candidate, others []candidate) *candidate {
	others = slices.DeleteFunc(slices.Clone(others), func(c candidate) bool {
		// A standby connects to another server only after it has replayed its own WAL.
		tooLate := !c.hasWALOf(best) && c.replay >= matchWait/2
		// An assumed rate must not outweigh a larger backlog.
		doubtful := !c.replays && c.replayBacklog > best.replayBacklog
		clearlySooner := best.replay-c.replay >= cluster.LongReplay && !tooLate && !doubtful
		leavesSite := best.near && !c.near
		ranksLower := c.mismatches > best.mismatches || c.copies < best.copies || leavesSite
		return !clearlySooner || ranksLower
	})
	if len(others) == 0 {
		return nil
	}
	return new(slices.MaxFunc(others, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(b.replay/cluster.LongReplay, a.replay/cluster.LongReplay), compareCandidates(a, b))
	}))
}

func (c candidate) hasWALOf(other candidate) bool {
	return c.timeline == other.timeline && c.end >= other.end
}

// soonestOfEquals returns best, or a standby that has as much WAL and would accept writes clearly sooner.
func (p *pass) soonestOfEquals(best *candidate, reported []candidate, old string) *candidate {
	if p.operatorChose(best) {
		return best
	}
	equals := slices.DeleteFunc(p.alternatives(reported, old), func(c candidate) bool { return !c.hasWALOf(*best) })
	return cmp.Or(soonerStandby(*best, equals), best)
}

// presentReports returns the reports of the reachable members.
func (p *pass) presentReports() cluster.Reports {
	all := make(cluster.Reports, len(p.in.Reports))
	for member, r := range p.in.Reports {
		if p.in.present(member) {
			all[member] = r
		}
	}
	return all
}

// replaceRecoveringPrimary begins a failover if the primary's crash recovery is slow, and the failover loses nothing (S4).
func replaceRecoveringPrimary(p *pass) {
	l := cluster.Reports(p.in.Reports).RecoveringPrimary(&p.state)
	if l == nil || l.Work.For < max(recoveryWait, p.in.RestartWait) || !p.state.MayInterruptRecovery() {
		return
	}
	old, reports := p.state.Backend(l.Backend), p.presentReports()
	_, recovered := p.readyObservation(old)
	_, givenUp := p.sinceRestartAllowed() // another attempt would only make the recovery start again
	afterPowerFailure := p.allStartedRecently() && p.in.Known.PrimaryServer == ServerIdentity{}
	stillRecovers := p.agentReport(old) != nil && !recovered
	if !stillRecovers || givenUp || afterPowerFailure {
		return
	}
	if !reports.HaveAllCommits(&p.state) || p.whyNoFailover(old) != nil {
		return
	}
	ready := false
	for _, b := range p.activeBackends() {
		if !p.mayPromote(b) {
			continue
		}
		own := p.agentReport(b)
		if len(reports.SlotsLostBy(&p.state, own)) > 0 { // a matching host or a site may outweigh the copies
			return
		}
		if own.ReplayTime < cluster.LongReplay && !p.unfitAsPrimary(b, own) {
			ready = true
		}
	}
	if ready {
		p.propose(cluster.Command{
			Kind: cluster.KindBegin, Backend: old.Name, Operation: cluster.Failover, Silent: l.Work.For, Logs: p.knownWALEnds(),
			Cause: &cause.Cause{Code: cause.CrashRecovery, Duration: l.Work.For.Round(time.Second)},
		})
	}
}
