package failover

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// silentFor returns the longest time for which any voter's probes of a backend have had no response, or its
// blockage if that is longer. The history of failovers counts that time as time without writes.
func (p *pass) silentFor(b *cluster.Backend) time.Duration {
	silent := p.views[b.Name].finding.For
	if ended, ok := p.state.LastOutageEnd(p.in.Now); ok { // The history already has the earlier part of the blockage.
		silent = min(silent, p.in.Now.Sub(ended))
	}
	for _, v := range p.evidence(b, p.memberProbes(b)).Views {
		silent = max(silent, v.Unanswered)
	}
	return silent.Round(time.Millisecond)
}
