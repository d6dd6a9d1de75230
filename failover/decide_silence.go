package failover

import (
	"time"

	"github.com/pgproxy/pgproxy/failover/internal/evidence"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// silentFor returns how long the voters' probes of a backend have had no response, or its blockage if that is longer. The
// history of failovers counts that time as time without writes, so one voter's earlier loss of contact does not count.
func (p *pass) silentFor(b *cluster.Backend) time.Duration {
	blocked := p.views[b.Name].finding.For
	if ended, ok := p.state.LastOutageEnd(p.in.Now); ok { // The history already has the earlier part of the blockage.
		blocked = min(blocked, p.in.Now.Sub(ended))
	}
	asked, answered := time.Duration(0), evidence.Forever
	for _, v := range p.evidence(b, p.memberProbes(b)).Views {
		asked, answered = max(asked, v.Unanswered), min(answered, v.SinceResponse)
	}
	return max(min(asked, answered), blocked).Round(time.Millisecond)
}
