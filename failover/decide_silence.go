package failover

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// silentFor returns how long the oldest probe of a backend has been waiting for a response. The history of
// failovers counts that time as time without writes. The result is 0 while the State's format level is below
// SecondRelease, because older members cannot decode Command.Silent.
func (p *pass) silentFor(b *cluster.Backend) time.Duration {
	if p.state.Format < cluster.SecondRelease {
		return 0
	}
	var silent time.Duration
	for _, l := range p.evidence(b, p.memberProbes(b)).views {
		silent = max(silent, l.unanswered)
	}
	return silent.Round(time.Millisecond)
}
