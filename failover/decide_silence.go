package failover

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// silentFor returns how long the voters' probes of a backend have had no response, or its blockage if that is longer. The
// history of failovers counts that time as time without writes, so one voter's earlier loss of contact does not count.
func (p *pass) silentFor(b *cluster.Backend) time.Duration {
	asked, answered := time.Duration(0), forever
	for _, l := range p.evidence(b, p.memberProbes(b)).views {
		asked, answered = max(asked, l.unanswered), min(answered, l.sinceResponse)
	}
	return max(min(asked, answered), p.blockedFor(b)).Round(time.Millisecond)
}
