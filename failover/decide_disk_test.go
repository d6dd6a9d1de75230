package failover

import (
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// TestPrimaryIsLostAsItTakesTheDisk covers a server that is found hung in the same pass in which it takes
// over the DRBD disk.
func TestPrimaryIsLostAsItTakesTheDisk(t *testing.T) {
	now := time.Now()
	state := cluster.State{
		Format: cluster.Format, Epoch: 9, SystemID: 7, Timeline: 1, Former: "h1",
		Backends: []cluster.Backend{
			{Name: "h1", Address: "h1:5432", Agent: "m1", Storage: "drbd", Status: cluster.StatusDown},
			{Name: "h2", Address: "h2:5432", Agent: "m2", Storage: "drbd", Status: cluster.StatusWaiting},
		},
		Disk:      &diskowner.Disk{Hosts: []string{"h1", "h2"}, Holder: "h2", Term: 2, Current: []string{"h2"}},
		Operation: &cluster.Operation{ID: 5, Kind: cluster.Failover, Old: "h1", Phase: cluster.PhasePromote, Candidate: "h2"},
	}
	d := Decide(Input{
		State: &state, Now: now, Since: now.Add(-time.Minute), Self: "m2", Voters: []string{"m1", "m2", "m3"}, Mode: ModeManaged,
		Interval: time.Second, Timeout: time.Second, RestartWait: time.Second, StartWait: time.Minute, PromoteWait: time.Minute, HungAfter: time.Second,
		Reports: map[string]cluster.Reported{"m2": {At: now, Report: cluster.Report{Local: &cluster.Local{
			Backend: "h2", Server: cluster.ServerPrimary, Postmaster: cluster.PostmasterRunning, SystemID: 7, Timeline: 1, Operation: 5, Promoted: true,
			Processes: &cluster.ProcessEvidence{Frozen: time.Minute},
		}}}},
	})
	if !slices.ContainsFunc(d.Commands, func(c cluster.Command) bool { return c.Kind == cluster.KindAdoptPrimary && c.Backend == "h2" }) {
		t.Errorf("got %v, want h2 to be the primary", d.Commands)
	}
}
