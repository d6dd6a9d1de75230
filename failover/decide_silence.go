package failover

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// silentFor returns how long the oldest unanswered probe of b has been waiting. The recorded write outage is
// backdated by that time. It returns 0 while the format level of the State is below SecondRelease, which
// introduced Command.Silent.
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
