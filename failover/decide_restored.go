package failover

import (
	"fmt"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// whyRestored is the reason why a primary that has lost WAL is unavailable.
const whyRestored = "it has lost WAL, so it stays stopped"

// quarantineRestoredPrimary takes the primary out of service if its agent has found a standby with more WAL. The
// agent keeps the server stopped, so a failover follows by the ordinary rules.
func quarantineRestoredPrimary(p *pass) {
	l := p.agentReport(p.state.Backend(p.state.LastPrimary()))
	if l == nil || !p.managed() || p.state.Operation != nil || p.state.Format < cluster.FifthRelease {
		return
	}
	// The report may predate a pgproxy adopt, which has given up the standby's data.
	if ahead := p.state.Backend(l.Comparison.Ahead); ahead != nil && !ahead.Rebuild {
		p.propose(cluster.Command{Kind: cluster.KindRestored, Backend: l.Backend, Reason: fmt.Sprintf("it has lost WAL that %s received from it", l.Comparison.Ahead)})
	}
}

// restored reports whether b is the former primary and was quarantined because it has lost WAL.
func (p *pass) restored(b *cluster.Backend) bool {
	return b.Name == p.state.Former && p.state.RestoredPrimary() != nil
}

// lostFlushedWAL reports whether the files of a standby end before a position that it has reported as flushed.
func (p *pass) lostFlushedWAL(c candidate) bool {
	l := p.agentReport(p.state.Backend(c.name))
	return l != nil && l.WAL != nil && max(l.End, l.WAL.High) < max(p.state.Marks.Flushed[c.name], p.in.Known.Flushed[c.name])
}

// withoutRestored removes the candidates that have lost WAL. If no standby can be promoted because of that, it
// returns the reason instead.
func (p *pass) withoutRestored(reported []candidate, old string) ([]candidate, string) {
	i := slices.IndexFunc(reported, p.lostFlushedWAL)
	if i < 0 {
		return reported, ""
	}
	top, rest := slices.MaxFunc(reported, compareCandidates), slices.DeleteFunc(slices.Clone(reported), p.lostFlushedWAL)
	if p.unreported(rest, old) != nil || !slices.ContainsFunc(rest, func(c candidate) bool { return c.end >= top.end }) {
		return nil, fmt.Sprintf("%s has lost WAL that it had flushed; start %s, or give up that WAL with pgproxy promote %s --accept-loss", reported[i].name, old, top.name)
	}
	return rest, ""
}

// whyLossUnknown returns the reason why the primary may have lost data during the outage o, or "".
func (p *pass) whyLossUnknown(o *cluster.Outage) string {
	b, seen, _ := p.recordedPrimary()
	if l := p.agentReport(b); l != nil && l.Comparison.Blind && seen.PostmasterAt.After(o.Since) {
		return b.Name + " restarted while no standby could confirm that its WAL was complete"
	}
	return ""
}
