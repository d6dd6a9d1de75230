package upstream

import (
	"cmp"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/core"
)

// No WAL position can be sampled while the primary is absent. Reads then follow these rules:
//
//  1. A standby has a write if it has replayed a position that a sample or a probe read on the primary afterwards.
//  2. A read that needs any other write waits for the primary, or until rule 1 or 3 lets a standby serve it.
//  3. After hold.timeout without a primary, a standby with no WAL left to replay counts as having all writes, unless
//     another such standby has more WAL.

// outage is the part of a Routing that applies while the primary is absent. It is always prepared, because Availability
// changes before the Routing does.
type outage struct {
	since     time.Time // zero while this member has a lease on the primary
	positions cluster.Samples
}

// everyRound is the round that a standby has replayed under rule 3.
const everyRound = core.InFlight - 1

// prepareOutage fills in r.outage. It returns the time until rule 3 applies, or 0 if there is no such time.
func (c *Cluster) prepareOutage(r *Routing, state *cluster.State, primary PrimaryAvailability) (overdueIn time.Duration) {
	overdue := false
	if !primary.Leased() {
		var since time.Time
		if before := c.Routing.Load(); before != nil {
			since = before.outage.since
		}
		r.outage.since = cmp.Or(since, c.Observations()[state.Primary].FailingSince, time.Now())
		overdueIn = max(c.Settings().Pools.Hold.Timeout-time.Since(r.outage.since), 0)
		overdue = overdueIn == 0
	}
	standbys := slices.Concat(r.Standbys, r.FarStandbys)
	positions := make([]cluster.Replayed, len(standbys))
	var finished []*cluster.Replayed
	var most cluster.LSN
	for i, s := range standbys {
		v := c.Vitals(s.Name)
		if positions[i] = v.Replayed; overdue && v.ReplayedAll {
			finished = append(finished, &positions[i])
			if takesAnyRead := i < len(r.Standbys) && s.Weight > 0; takesAnyRead {
				most = max(most, v.Replayed.LSN)
			}
		}
	}
	for _, p := range finished {
		if p.LSN >= most {
			p.Round = everyRound
		}
	}
	r.outage.positions.Replayed = positions
	return overdueIn
}

// Positions returns the WAL positions by which reads are routed. It returns nil if there is a primary, and no sample has
// been taken on it and its timeline.
func (c *Cluster) Positions() *cluster.Samples {
	samples, state := c.Sampler.Samples(), c.State()
	if r := c.Routing.Load(); r != nil && c.availability(state) == PrimaryAbsent {
		return &r.outage.positions
	}
	if samples == nil || samples.Primary != state.Primary || samples.Timeline != state.Timeline {
		return nil
	}
	return samples
}
