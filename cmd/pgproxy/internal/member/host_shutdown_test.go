package member

import (
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestShutdownPrefersMatchingStandby(t *testing.T) {
	preferred := cluster.Preference{Rank: 5}
	all := []cluster.Backend{{Name: "differs", Agent: "differs", Preference: preferred}, {Name: "lags"}, {Name: "plain"}, {Name: "preferred", Preference: preferred}}
	reports := cluster.Reports{"differs": {Report: cluster.Report{Local: &cluster.Local{Unmet: []cluster.HostNeed{{Missing: true}}}}}}
	sortStandbys(all, &cluster.State{}, reports, map[string]cluster.Observation{"lags": {LagBytes: 1}})
	var got []string
	for _, b := range all {
		got = append(got, b.Name)
	}
	if want := []string{"preferred", "plain", "lags", "differs"}; !slices.Equal(got, want) {
		t.Errorf("the order of the standbys is %q, want %q", got, want)
	}
}

func TestShutdownPrefersOwnSite(t *testing.T) {
	s := &cluster.State{
		Primary: "h1", Backends: []cluster.Backend{{Name: "h1"}, {Name: "far", Preference: cluster.Preference{Rank: 5}}, {Name: "near"}},
		Sites: map[string]string{"h1": "east", "near": "east", "far": "west"},
	}
	all := slices.Clone(s.Backends[1:])
	if sortStandbys(all, s, nil, nil); all[0].Name != "near" {
		t.Errorf("the best standby is %s, want near", all[0].Name)
	}
}
