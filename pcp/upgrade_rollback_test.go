package pcp

import (
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestRankForRollback(t *testing.T) {
	state := &cluster.State{Primary: "primary", Guarantee: &cluster.Guarantee{}, Sites: map[string]string{}}
	reports := cluster.Reports{}
	for name, p := range map[string]cluster.Preference{"primary": {}, "never": {Rank: -1}, "async": {Async: true}, "far": {}, "far-preferred": {Rank: 5}, "near": {}} {
		state.Backends, state.Sites[name] = append(state.Backends, cluster.Backend{Name: name, Agent: name, Preference: p}), "east"
		if strings.HasPrefix(name, "far") {
			state.Sites[name] = "west"
		}
		reports[name] = cluster.Reported{Report: cluster.Report{Local: &cluster.Local{Backend: name}}}
	}
	got, want := []string{"never", "async", "far", "far-preferred", "near"}, []string{"near", "far-preferred", "far", "async", "never"}
	if err := rankForRollback(got, state, reports); err != nil || !slices.Equal(got, want) {
		t.Errorf("the order is %q, %v; want %q", got, err, want)
	}
	if err := rankForRollback([]string{"never"}, state, reports); err == nil {
		t.Error("a standby with failover_priority 0 is accepted, want an error")
	}
}
