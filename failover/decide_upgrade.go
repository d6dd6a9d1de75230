package failover

import (
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// whyNoUpgrade returns the reason to abort an upgrade in PhaseCheckpoint, or "". A switchover continues in these
// cases, because it may be the remedy.
func (p *pass) whyNoUpgrade(o *cluster.Operation) string {
	if l := p.agentReport(p.state.Backend(o.Old)); l.ReportsOn(o) && l.Failed != "" {
		return l.Failed
	}
	if p.writesFail(o) {
		return "writes are failing on " + o.Old
	}
	return ""
}

// crashedInUpgrade reports whether the old primary of the upgrade in progress has stopped without a clean shutdown.
func (p *pass) crashedInUpgrade() bool {
	l := p.agentReport(p.state.Backend(p.state.Operation.Old))
	controlShowsCrash := l.Crashed() && l.SystemID != 0
	return p.state.Upgrading() != nil && controlShowsCrash
}

// consumerWait is how much longer than hold.drain an upgrade waits for the consumers of logical slots. Many confirm
// their position every 10 s.
const consumerWait = 11 * time.Second

// awaitsConsumers reports whether PhaseDrain should continue, because a logical slot may have commits that would make
// pg_upgrade fail. A report that is missing or older than the upgrade does not rule that out.
func (p *pass) awaitsConsumers(o *cluster.Operation) bool {
	l := p.agentReport(p.state.Backend(o.Old))
	consumed := l != nil && l.Logical != nil && l.Logical.Consumed == o.ID
	upgradesSlots := o.Kind == cluster.MajorUpgrade && len(p.state.Logical.Names()) > 0
	return upgradesSlots && !consumed && p.timeInPhase() < p.in.Drain+consumerWait
}

// finishConvertPhase commits an upgrade whose conversion has succeeded, and rolls back any other (S14). The old
// primary starts again only if its agent reports that its data directory is intact. Otherwise the target is
// promoted, which has had all WAL since PhaseStop.
func finishConvertPhase(p *pass) {
	o := p.state.Operation
	if o == nil || o.Phase != cluster.PhaseConvert {
		return
	}
	old, limit := p.state.Backend(o.Old), p.state.Upgrade.MaxPause
	l := p.agentReport(old)
	if l != nil && l.Operation == o.ID && l.Conversion != nil {
		switch c := l.Conversion; {
		case c.Failed == "":
			p.propose(cluster.Command{Kind: cluster.KindUpgraded, SystemID: c.SystemID, Timeline: c.Timeline})
		case c.SetAside:
			p.advance(cluster.PhasePromote, o.Target, c.Failed)
		default:
			p.advance(cluster.PhaseRestart, "", c.Failed)
		}
		return
	}
	var why string
	switch {
	case p.in.agentGone(old.Agent) && p.in.Now.Sub(p.in.Since) >= p.in.timers().AgentGone():
		why = "the agent of " + o.Old + " does not report"
	case p.timeInPhase() >= limit+p.in.StopWait: // the agent normally enforces the limit itself
		why = fmt.Sprintf("the conversion has not ended within %v", limit)
	default:
		p.wait("upgrade: %s is converting its data", o.Old)
		return
	}
	// A promotion gives up the old primary, which may still be the better choice while the target is away.
	if !p.mayBecomePrimary(p.state.Backend(o.Target)) && !p.leftBehind(old) {
		p.wait("upgrade: %s, and %s cannot be promoted", why, o.Target)
		return
	}
	p.advance(cluster.PhasePromote, o.Target, why)
}

// whyNoneUpgraded returns the reason why the lost primary is not replaced before a standby has caught up with an upgrade.
func (p *pass) whyNoneUpgraded(old *cluster.Backend) *cause.Cause {
	for i := range p.state.Backends {
		if b := &p.state.Backends[i]; p.state.OnlyUpgraded(b, p.agentReport(b)) {
			return &cause.Cause{Code: cause.OnlyUpgraded, Primary: old.Name, Standby: b.Name}
		}
	}
	return &cause.Cause{Code: cause.NoneUpgraded, Primary: old.Name}
}

// awaitsFirstRebuild reports whether the rebuild of b has to wait for that of the standby that restores failover after an
// upgrade. Copies that share the primary's disk and network would all end late. No rebuild waits for one that cannot proceed.
func (p *pass) awaitsFirstRebuild(b *cluster.Backend) bool {
	old := p.state.OldVersion()
	if old == nil || old.Standby == b.Name {
		return false
	}
	first := p.state.Backend(old.Standby)
	if first == nil || !first.AwaitsRebuild() {
		return false
	}
	failed := first.Rebuilding() && first.Recovery.Failed != ""
	return !failed && !p.in.agentGone(first.Agent)
}
