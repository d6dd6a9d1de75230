package upstream

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
)

// preferSite keeps reads at a site while a server there takes reads. r must have only the standbys that may serve
// reads, so that a nearby standby never takes the place of a current one.
func (r *Routing) preferSite(state *cluster.State, site string) {
	far := func(c lb.Candidate) bool { return state.BackendSite(c.Name) != site }
	near := func(all []lb.Candidate) []lb.Candidate { return slices.DeleteFunc(slices.Clone(all), far) }

	if own := near(r.ReadOnlyStandbys); lb.TotalWeight(own) > 0 {
		r.ReadOnlyStandbys, r.WeightedReadOnly = own, near(r.WeightedReadOnly)
	}
	if lb.TotalWeight(near(r.All)) == 0 {
		return
	}
	r.All = near(r.All)
	own := near(r.Standbys)
	r.StandbyWeight = lb.TotalWeight(own)
	r.PrimaryWeight = lb.TotalWeight(r.All) - r.StandbyWeight
	// If only the primary is near, the other sites' standbys still serve the reads that ask for a standby.
	if r.StandbyWeight > 0 {
		r.Standbys, r.FarStandbys = own, slices.DeleteFunc(r.Standbys, func(c lb.Candidate) bool { return !far(c) })
	}
}

// SetCut records whether this member's site is cut off from the primary. At the start of a cut, the connections to the primary
// are closed. During it, read-only sessions and their logins use only the servers that respond.
func (c *Cluster) SetCut(cut bool) {
	if c.cut.Swap(cut) != cut {
		c.settingsChanged.Set()
	}
}

// replaceFallback gives the read-only sessions that would use the primary to the standbys, whatever their lag and weight.
func (c *Cluster) replaceFallback(r *Routing, state *cluster.State) {
	if len(r.ReadOnlyStandbys) == 0 && !c.Settings().NoFallback {
		r.ReadOnlyStandbys = lb.CurrentStandbys(state, c.Observations(), 0)
	}
	if len(r.WeightedReadOnly) == 0 {
		r.WeightedReadOnly = r.ReadOnlyStandbys
	}
}
