package failover

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// After a power failure, the last acknowledged commits may exist only on the primary, so it gets failover.start_wait
// to start (S4). No agent starts a primary without a leader, and the members may themselves wait that long before they
// elect one (S11). The time therefore counts from a member's first leader, and not from its start.

// sinceFirstLeader returns how long a member has been able to act since its process started.
func sinceFirstLeader(r cluster.Reported) time.Duration { return r.Up - r.Leaderless }

// awaitsStart returns the reason why the lost primary must first get its chance to start, or nil.
func (p *pass) awaitsStart(old *cluster.Backend) *cause.Cause {
	l := p.agentReport(old)
	untried := l != nil && l.Untried && old.Eligible() && sinceFirstLeader(p.in.Reports[old.Agent]) < p.in.StartWait
	switch {
	case p.restored(old):
	case p.mayBeBooting(old) && !p.standbyHasAllWAL(old) && !p.dispensable(old):
		return cause.Quote(fmt.Sprintf("it has not been seen since the members started, and has %v to come up", p.in.StartWait))
	case untried && p.acceptedStandby() == "":
		return cause.Quote("its agent is about to start it")
	}
	return nil
}

// dispensable reports whether the primary's host is missing, and a failover would lose neither a commit nor a logical
// slot. An operator's own synchronous_standby_names proves nothing here, because PostgreSQL may have switched to
// another standby just before the power failed.
func (p *pass) dispensable(old *cluster.Backend) bool {
	if p.state.Guarantee == nil || p.in.present(old.Agent) || p.in.yetToReport(old.Agent) {
		return false
	}
	reports := p.presentReports()
	return reports.HaveAllCommits(&p.state) && !slices.ContainsFunc(p.state.Backends, func(b cluster.Backend) bool {
		l := reports.RunningStandby(&p.state, b.Name)
		return l != nil && b.Preference.Promotable() && len(reports.SlotsLostBy(&p.state, l)) > 0
	})
}

// mayBeBooting reports whether the primary may still be starting after a power failure: the members have just started, a
// majority has not seen it yet, and no takeover has given up its host.
func (p *pass) mayBeBooting(old *cluster.Backend) bool {
	return p.views[old.Name].seen < p.majority() && p.allStartedRecently() && !p.leftBehind(old)
}

// allStartedRecently reports whether all reachable members have had their first leader for less than start_wait.
// Witnesses are ignored because they may have a separate power supply.
func (p *pass) allStartedRecently() bool {
	for member, r := range p.in.Reports {
		if p.in.present(member) && !r.Witness && sinceFirstLeader(r) >= p.in.StartWait {
			return false
		}
	}
	return true
}

// yieldsToStart gives up a failover that a power failure has interrupted, if it could lose commits and the old primary
// may be about to start. It reports whether it has done so. An agent keeps the old primary stopped during a failover.
func (p *pass) yieldsToStart(old *cluster.Backend) bool {
	why := p.awaitsStart(old)
	mayLoseCommits := p.state.Sync.Method == cluster.SyncNone && !p.standbyHasAllWAL(old)
	if why == nil || !mayLoseCommits || p.acceptedStandby() != "" || !old.Eligible() {
		return false
	}
	p.endFor(cause.PrimaryCanRestart, old, why)
	return true
}
