package diagnosis

import (
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestDifferingStandby checks the findings about a standby that would compute other results than the primary.
func TestDifferingStandby(t *testing.T) {
	zone := func(item cluster.HostItem) cluster.Observation {
		item.Kind, item.Name = cluster.ItemZone, "US/Eastern"
		return cluster.Observation{Host: &cluster.HostDifference{Zones: map[string]cluster.HostItem{"us/eastern": item}}}
	}
	for name, test := range map[string]struct {
		seen   cluster.Observation
		lasted time.Duration
		want   []string
	}{
		"a reload is on its way":   {cluster.Observation{Incompatible: "DateStyle"}, time.Second, nil},
		"a setting differs":        {cluster.Observation{Incompatible: "DateStyle"}, time.Minute, []string{"results_differ h2"}},
		"an unused zone differs":   {zone(cluster.HostItem{}), time.Minute, []string{"results_differ h2"}},
		"a zone in use differs":    {zone(cluster.HostItem{InUse: true}), time.Minute, []string{"host_differs h2", "results_differ h2"}},
		"the standby lacks a zone": {zone(cluster.HostItem{InUse: true, StandbyLacks: true}), time.Minute, []string{"host_differs h2", "results_differ h2"}},
		"the primary lacks a zone": {zone(cluster.HostItem{InUse: true, PrimaryLacks: true}), time.Minute, []string{"primary_lacks h1", "results_differ h2"}},
	} {
		now := time.Now()
		test.seen.DiffersSince = now.Add(-test.lasted)
		s := &Snapshot{Now: now, Observations: map[string]cluster.Observation{"h2": test.seen}, State: &cluster.State{Primary: "h1", Backends: []cluster.Backend{
			{Name: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary}, {Name: "h2", Status: cluster.StatusUp, Role: cluster.RoleStandby},
		}}}
		var got []string
		for _, f := range slices.Concat(primaryNeeds(s), hostsDiffer(s), resultsDiffer(s)) {
			got = append(got, f.Kind+" "+f.Backend)
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: the findings are %q, want %q", name, got, test.want)
		}
	}
}

// TestDifferingHostIsPromotedLast checks that the members' comparisons of the hosts reach the choice of a successor.
func TestDifferingHostIsPromotedLast(t *testing.T) {
	state := &cluster.State{Backends: []cluster.Backend{{Name: "h2"}, {Name: "h3"}}}
	reports := cluster.Reports{"h3": {Report: cluster.Report{Probes: []cluster.ProbeResult{{Backend: "h2", HostMismatches: 1}, {Backend: "h3"}}}}}
	if h2, h3 := reports.Drawbacks(state, "h2"), reports.Drawbacks(state, "h3"); h2 <= h3 {
		t.Errorf("the drawbacks of h2 and h3 are %d and %d, want more for h2", h2, h3)
	}
}
