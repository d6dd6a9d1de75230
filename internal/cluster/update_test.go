package cluster

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// updatedCluster has the primary h1 and two streaming standbys. All three are ready for their restart.
type updatedCluster struct {
	State
	reports    Reports
	h1, h2, h3 *Local
}

func newUpdatedCluster() *updatedCluster {
	c := &updatedCluster{State: State{Epoch: 9, Format: Format, Primary: "h1"}, reports: Reports{}}
	add := func(name string, role Role, server ServerState) *Local {
		l := &Local{Backend: name, Server: server, Streamed: 1, Update: &Update{Ready: true}}
		c.Backends = append(c.Backends, Backend{Name: name, Agent: name, Status: StatusUp, Role: role})
		c.reports[name] = Reported{Report: Report{Local: l}}
		return l
	}
	c.h1, c.h2, c.h3 = add("h1", RolePrimary, ServerPrimary), add("h2", RoleStandby, ServerStandby), add("h3", RoleStandby, ServerStandby)
	return c
}

// TestUpdateNeedsRelease130 checks that Apply has the same results as release 1.2.0 at that release's level.
func TestUpdateNeedsRelease130(t *testing.T) {
	for _, command := range []Command{
		{Kind: KindRestartStandby, Backend: "h3"},
		{Kind: KindRestartStandby, Backend: "h2", Cause: &cause.Cause{Code: cause.Updated}},
	} {
		for level, want := range map[int]bool{Release120: false, Release130: true} {
			c := newUpdatedCluster()
			c.Format, c.Restart, c.Backends[2].Status = level, &Restart{}, StatusWaiting
			if _, err := Apply(c.State, command); (err == nil) != want {
				t.Errorf("Apply(%v) at level %d returns %v, want success %t", command, level, err, want)
			}
		}
	}
}
