package failover

import (
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestBackendsFollowCurrentHosts checks when the only voter drops the backend of a removed host.
func TestBackendsFollowCurrentHosts(t *testing.T) {
	for what, tt := range map[string]struct {
		epoch  uint64
		former string
		drops  bool
	}{
		"current list":        {7, "a", true},
		"outdated list":       {6, "a", false},
		"it was last primary": {7, "b", false},
	} {
		now := time.Now()
		in := Input{
			Now: now, Self: "h1", Voters: []string{"h1"}, Interval: time.Second, Lease: time.Second,
			Reports:  cluster.Reports{"h1": {At: now, Report: cluster.Report{Member: "h1"}}},
			Backends: []cluster.Spec{{Name: "a", Agent: "h1"}}, HostsEpoch: tt.epoch,
			State: &cluster.State{
				Epoch: 7, Format: cluster.Format, Former: tt.former, Backends: []cluster.Backend{{Name: "a", Agent: "h1"}, {Name: "b", Agent: "h2"}},
				Hosts: []cluster.Host{{Name: "h2", Removed: true}}, HostsEpoch: 7,
			},
		}
		commands := Decide(in).Commands
		if slices.ContainsFunc(commands, func(c cluster.Command) bool { return c.Kind == cluster.KindConfigure }) != tt.drops {
			t.Errorf("%s: got %v", what, commands)
		}
	}
}
