package pcp

import (
	"testing"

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
