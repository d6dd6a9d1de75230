package upstream

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
)

// TestReadsInStandbyCluster checks when a standby stands in for the absent primary.
func TestReadsInStandbyCluster(t *testing.T) {
	for _, tt := range []struct {
		standbyCluster, keySet, neverPrimary bool
		want                                 lb.Consistency
	}{
		{want: lb.ConsistencyCluster},
		{neverPrimary: true, want: lb.ConsistencyCluster},
		{standbyCluster: true, want: lb.ConsistencyUser},
		{standbyCluster: true, keySet: true, want: lb.ConsistencyCluster},
	} {
		var c Cluster
		c.Source, c.StandbyCluster = noPrimary{}, func() bool { return tt.standbyCluster }
		if c.Sampler = (marked{round: 1}); tt.neverPrimary {
			c.Sampler = marked{}
		}
		c.Vitals = func(name string) cluster.Vitals {
			return cluster.Vitals{Replayed: cluster.Replayed{Backend: name, LSN: map[string]cluster.LSN{"h2": 200, "h3": 100}[name]}}
		}
		settings := &Settings{Balance: lb.Default()}
		settings.Balance.ConsistencySet = tt.keySet
		c.settings.Store(settings)
		r := &Routing{Standbys: []lb.Candidate{{Name: "h2", Weight: 1}, {Name: "h3", Weight: 1}}}
		c.prepareOutage(r, c.State())
		c.Routing.Store(r)
		if got := c.Consistency(); got != tt.want {
			t.Errorf("%+v: Consistency() = %s", tt, got)
		}
		if at := r.outage.positions.Replayed; (at[0].Round > 0) != (tt.standbyCluster || tt.neverPrimary) || at[1].Round > 0 {
			t.Errorf("%+v: the positions are %+v, want a round only for h2, and only if no primary is expected", tt, at)
		}
	}
}

type noPrimary struct{ Source }

func (noPrimary) State() *cluster.State { return new(cluster.State) }

type marked struct {
	Sampler
	round uint64
}

func (m marked) Mark() uint64 { return m.round }
