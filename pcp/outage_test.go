package pcp

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestOwnFaultOfRefusedMonitor checks that the public Deps, which /readyz uses, still detects that all
// servers refuse the monitor role.
func TestOwnFaultOfRefusedMonitor(t *testing.T) {
	refused := cluster.Observation{Alive: true, LoginRefused: "password authentication failed"}
	for _, second := range []cluster.Observation{refused, {Alive: true, Ready: true}} {
		full := Deps{Observations: func() map[string]cluster.Observation {
			return map[string]cluster.Observation{"h1": refused, "h2": second}
		}}
		for name, d := range map[string]Deps{"full": full, "public": full.Public()} {
			if err := d.OwnFault(t.Context()); (err == nil) != second.Ready {
				t.Errorf("%s, h2 is ready: %v: got %v", name, second.Ready, err)
			}
		}
	}
}

func TestOutageOfStuckCluster(t *testing.T) {
	d := Deps{Outcome: func() *cluster.Outcome {
		return &cluster.Outcome{Failure: &cluster.Failure{Began: time.Minute, Worked: time.Minute}}
	}}
	for _, stuck := range []bool{false, true} {
		if got := d.withOutage(&cluster.State{Format: cluster.Format}, stuck, time.Now()).Outage; (got != nil) != stuck {
			t.Errorf("stuck %t: the outage is %+v, want one only if the cluster is stuck", stuck, got)
		}
	}
}
