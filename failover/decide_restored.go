package failover

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// quarantineRestoredPrimary takes the primary out of service if its agent or a probe has shown that a standby has
// more WAL. The agent keeps the server stopped, and a failover follows by the ordinary rules.
func quarantineRestoredPrimary(p *pass) {
	b := p.state.Backend(p.state.LastPrimary())
	if b == nil || !p.mayIntervene() {
		return
	}
	o, _ := p.readyObservation(b)
	ahead := p.state.AheadAtStart(o)
	overwritten := ahead != "" && o.LSN >= p.state.Marks.Replicated
	// The report may predate a pgproxy adopt, which has given up the standby's data.
	if l := p.agentReport(b); l != nil && ahead == "" {
		if standby := p.state.Backend(l.Comparison.Ahead); standby != nil && !standby.Rebuild {
			ahead = standby.Name
		}
	}
	if ahead != "" {
		p.propose(cluster.Command{Kind: cluster.KindRestored, Backend: b.Name, Forced: overwritten, Cause: &cause.Cause{Code: cause.LostSentWAL, Standby: ahead}})
	}
}

// restored reports whether b is the former primary and was quarantined because it has lost WAL.
func (p *pass) restored(b *cluster.Backend) bool {
	return b.Name == p.state.Former && p.state.RestoredPrimary() != nil
}

// lostFlushedWAL reports whether the files of a standby end before a position that it has reported as flushed.
func (p *pass) lostFlushedWAL(c candidate) bool {
	return p.agentReport(p.state.Backend(c.name)).Lacks(max(p.state.Marks.Flushed[c.name], p.in.Known.Flushed[c.name]))
}

// withoutRestored removes the candidates that have lost WAL. If no standby can be promoted because of that, it
// returns the reason instead.
func (p *pass) withoutRestored(reported []candidate, old string) ([]candidate, *cause.Cause) {
	if p.state.Overwritten && p.state.RestoredPrimary() != nil {
		return nil, &cause.Cause{Code: cause.StandbysDamaged, Backend: old}
	}
	i := slices.IndexFunc(reported, p.lostFlushedWAL)
	if i < 0 {
		return reported, nil
	}
	top, rest := slices.MaxFunc(reported, compareCandidates), slices.DeleteFunc(slices.Clone(reported), p.lostFlushedWAL)
	if p.unreported(rest, old) != nil || !slices.ContainsFunc(rest, func(c candidate) bool { return c.end >= top.end }) {
		return nil, &cause.Cause{Code: cause.LostFlushedWAL, Backend: reported[i].name, Primary: old, Standby: top.name}
	}
	return rest, nil
}

// whyLossUnknown returns the reason why the primary may have lost data during the outage o, or nil.
func (p *pass) whyLossUnknown(o *cluster.Outage) *cause.Cause {
	b, seen, _ := p.recordedPrimary()
	if l := p.agentReport(b); l != nil && l.Comparison.Blind && seen.PostmasterAt.After(o.Since) {
		return &cause.Cause{Code: cause.RestartedUnchecked, Backend: b.Name}
	}
	return nil
}
