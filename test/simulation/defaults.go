package simulation

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// These bits of a seed add to guaranteedSeeds. defaultSeeds selects the default of failover.synchronous. With
// loneFaultSeeds, a protected cluster meets a single fault.
const (
	defaultSeeds   = 1 << 50
	loneFaultSeeds = 1 << 49
)

const (
	loneFaultAt    = 10 * time.Second
	loneFaultBound = 25 * time.Second // time in which the cluster must have recovered from that fault
)

// calmDown removes the lost messages and the pauses from the shape, which would be further faults.
func (s *sim) calmDown() {
	h := &s.shape
	h.loss, h.late, h.double, h.pauses, h.lagging, h.disk, h.belief = 0, 0, 0, 0, 0, 3*time.Millisecond, 100*time.Millisecond
	h.siteLoss, s.healed = noSiteLoss, loneFaultAt+loneFaultBound+time.Second
}

// injectLoneFault loses one host until the end of the run, or restarts the member of the primary. Writes must return
// without an operator, and a restart must not interrupt the guarantee.
func (s *sim) injectLoneFault() {
	p := s.server(s.latest().Primary)
	if p == nil || !s.latest().Guarantee.Enforced() {
		s.fail("S5: the cluster is not protected after %v without a fault", loneFaultAt)
		return
	}
	host, since := p.host, len(s.states)
	if s.chance(0.4) {
		host = s.rng.IntN(len(s.members))
	}
	restarts := s.chance(0.25)
	switch {
	case restarts:
		s.members[p.host].crash()
		s.after(s.between(0, 6*time.Second), s.members[p.host].start)
	case s.chance(0.5):
		s.cutPower(host)
	default:
		s.isolate(host, true)
	}
	s.after(loneFaultBound, func() {
		unprotected := func(state *cluster.State) bool { return state.Guarantee.AtStake(state.LastPrimary()) != "" }
		if restarts && slices.ContainsFunc(s.states[since:], unprotected) {
			s.fail("S5: the restart of the primary's member has interrupted the guarantee")
		}
		for _, a := range s.truth.acks {
			if a.at > s.now-5*time.Second {
				return
			}
		}
		s.fail("S5: no write is acknowledged %v after a single fault on h%d", loneFaultBound, host+1)
	})
}
