package pcp

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// oneServer makes h1 and h2 share a DRBD disk, with h1 as the disk owner.
func (f *fixture) oneServer() {
	specs := make([]cluster.Spec, 0, 4)
	for i := range f.log.State().Backends {
		spec := f.log.State().Backends[i].Spec()
		if spec.Name == "h1" || spec.Name == "h2" {
			spec.Storage = "drbd"
		}
		specs = append(specs, spec)
	}
	f.apply(cluster.Command{Kind: cluster.KindConfigure, Backends: specs})
}

func TestNodesShowTheOtherDisk(t *testing.T) {
	f := newFixture(t)
	f.oneServer()
	f.local("h1", cluster.Local{Server: cluster.ServerPrimary, Disk: &cluster.LocalDisk{State: "UpToDate", Connected: true}})
	f.local("h2", cluster.Local{Server: cluster.ServerMissing, Disk: &cluster.LocalDisk{State: "Inconsistent", Connected: true, Synced: 42.17}})
	f.start()
	nodes, err := f.client().Nodes(t.Context())
	if err != nil || nodes[0].ReplicationState != "" || nodes[1].ReplicationState != "syncing 42 %" {
		t.Errorf("got %+v, %v", nodes, err)
	}
	f.report("h2", func(r *cluster.Reported) { r.Local = nil }) // the pgproxy on h2 stops reporting
	f.local("h1", cluster.Local{Server: cluster.ServerPrimary, Disk: &cluster.LocalDisk{State: "UpToDate"}})
	if nodes, err = f.client().Nodes(t.Context()); err != nil || nodes[1].ReplicationState != "not connected" {
		t.Errorf("got %+v, %v", nodes, err)
	}
}

// TestAcceptedLossNamesWhatKeepsTheDisk checks that promote --accept-loss immediately reports a DRBD problem
// that the operator must resolve.
func TestAcceptedLossNamesWhatKeepsTheDisk(t *testing.T) {
	f := newFixture(t)
	f.oneServer()
	f.apply(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h1", Status: cluster.StatusDown})
	const why = "run here: drbdadm primary --force r0"
	f.local("h2", cluster.Local{Disk: &cluster.LocalDisk{State: "Outdated", Trouble: why}})
	f.start()
	said := false
	sentence, err := f.client().AcceptLoss(t.Context(), "h2", func(e Event) error {
		if e.Text == why {
			said = true
			f.apply(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Failover, Backend: "h1"})
			f.advance(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseDetach})
			f.advance(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
			f.apply(cluster.Command{Kind: cluster.KindAdoptPrimary, Backend: "h2", Timeline: 3, SystemID: 7})
		}
		return nil
	})
	if !said || err != nil || !strings.HasPrefix(sentence, "h2 is the primary") {
		t.Errorf("said %t, %q, %v", said, sentence, err)
	}
}
