package failover

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// silentFor returns the longest time for which any voter's probes of a backend have had no response, or its
// blockage if that is longer. The history of failovers counts that time as time without writes.
func (p *pass) silentFor(b *cluster.Backend) time.Duration {
	var silent time.Duration
	for _, l := range p.evidence(b, p.memberProbes(b)).views {
		silent = max(silent, l.unanswered)
	}
	return max(silent, p.blockedFor(b)).Round(time.Millisecond)
}
