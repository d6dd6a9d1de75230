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
