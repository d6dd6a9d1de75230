package pcp

import (
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
)

func TestRebuildOrder(t *testing.T) {
	state := &cluster.State{Primary: "primary", Guarantee: &cluster.Guarantee{}, Sites: map[string]string{}}
	v := planned.View{State: state, Reports: cluster.Reports{}, Observed: map[string]cluster.Observation{}}
	for name, p := range map[string]cluster.Preference{"primary": {}, "never": {Rank: -1}, "async": {Async: true, Rank: 5}, "far": {}, "far-preferred": {Rank: 5}, "near": {}} {
		state.Backends, state.Sites[name] = append(state.Backends, cluster.Backend{Name: name, Agent: name, Preference: p, Status: cluster.StatusUp, Role: cluster.RoleStandby}), "east"
		if strings.HasPrefix(name, "far") {
			state.Sites[name] = "west"
		}
		v.Observed[name] = cluster.Observation{Ready: true, Streaming: true}
		v.Reports[name] = cluster.Reported{Report: cluster.Report{Local: &cluster.Local{Backend: name}}}
	}
	want := []string{"near", "async", "far-preferred", "far", "never"}
	if got, err := rebuildOrder(v); err != nil || !slices.Equal(got, want) {
		t.Errorf("the order is %q, %v; want %q", got, err, want)
	}
	state.Backends = []cluster.Backend{*state.Backend("primary"), *state.Backend("never")}
	if _, err := rebuildOrder(v); err == nil {
		t.Error("a standby with failover_priority 0 is accepted, want an error")
	}
}
