package failover

import "github.com/pgproxy/pgproxy/internal/cluster"

// leftBehind reports whether a takeover has continued without the member on b's host, and that member has not
// returned.
func (p *pass) leftBehind(b *cluster.Backend) bool {
	return p.state.LeftBehind(b.Agent) && !p.voter(b.Agent) && p.agentReport(b) == nil
}

// tookOverFrom reports whether an operator has taken over on the host of standby, without the member of the primary old.
func (p *pass) tookOverFrom(standby, old string) bool {
	if b := p.state.Backend(old); b == nil || !p.leftBehind(b) {
		return false
	}
	last := p.state.Takeovers[len(p.state.Takeovers)-1]
	return last.Manual && last.Member == p.state.Backend(standby).Agent
}

// resumeStrict ends the suspension of strict replication when enough standbys confirm commits again, or when
// failover.synchronous is no longer strict.
func resumeStrict(p *pass) {
	if p.state.StrictSuspended.IsZero() {
		return
	}
	// An upgrade discards the recorded rule, until the new primary is up.
	ruleDiscarded := p.state.Guarantee == nil && p.state.Upgrade != nil
	if ruleDiscarded && p.in.Rule != nil && p.in.Rule.Strict {
		return
	}
	if g := p.state.Guarantee; g.Strict() {
		enoughConfirm := g.InForce && g.Num >= g.Rule.Standbys && !p.lacksRemote(g)
		if !enoughConfirm || p.state.UpPrimary() == nil {
			return
		}
		// The standbys from before the takeover stay recorded for a few seconds, which is not a return.
		for _, name := range g.Names() {
			if p.state.UpStandby(name) == nil {
				return
			}
		}
	}
	p.propose(cluster.Command{Kind: cluster.KindResumeStrict})
}
