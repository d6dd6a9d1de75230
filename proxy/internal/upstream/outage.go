package upstream

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
)

// No WAL position can be sampled while the primary is absent. With balance.consistency "cluster", all reads then wait.
// With "user" and "session", they follow these rules:
//
//  1. A standby has a write if it has replayed a position that a sample or a probe read on the primary afterwards.
//  2. A read that needs any other write waits for the primary, or until rule 1 lets a standby serve it.
//
// A standby cluster is meant to have no primary, so there is nothing to wait for. Its standbys with the most WAL take the
// primary's place as the servers that have everything that a session can have seen. The same applies if this process has
// never had a primary, as when all backends are standbys. No write can have passed through it.

// outage is the part of a Routing that applies while the primary is absent. It is always prepared, because Availability
// changes before the Routing does.
type outage struct {
	standbyCluster bool
	positions      cluster.Samples
}

// prepareOutage fills in r.outage.
func (c *Cluster) prepareOutage(r *Routing, state *cluster.State) {
	o := &r.outage
	o.standbyCluster = state.Primary == "" && c.StandbyCluster != nil && c.StandbyCluster()
	needsNoPrimary := o.standbyCluster || state.Primary == "" && c.Sampler != nil && c.Sampler.Mark() == 0
	var most cluster.LSN
	for i, s := range slices.Concat(r.Standbys, r.FarStandbys) {
		at := c.Vitals(s.Name).Replayed
		o.positions.Replayed = append(o.positions.Replayed, at)
		if takesAnyRead := i < len(r.Standbys) && s.Weight > 0; takesAnyRead {
			most = max(most, at.LSN)
		}
	}
	for i := range o.positions.Replayed {
		if at := &o.positions.Replayed[i]; needsNoPrimary && at.LSN >= most {
			at.Round = core.InFlight - 1
		}
	}
}

// Consistency returns the level of balance.consistency that applies. In a standby cluster, the default is "user",
// because no read could ever meet "cluster".
func (c *Cluster) Consistency() lb.Consistency {
	cfg, r := &c.Settings().Balance, c.Routing.Load()
	if r != nil && r.outage.standbyCluster && cfg.Consistency == lb.ConsistencyCluster && !cfg.ConsistencySet && c.State().Primary == "" {
		return lb.ConsistencyUser
	}
	return cfg.Consistency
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
