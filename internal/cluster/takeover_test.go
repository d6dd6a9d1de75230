package cluster

import (
	"cmp"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// orderTakeover prepares an operator's takeover --accept-loss on h2, in a cluster with strict replication.
func (s *scene) orderTakeover() {
	s.Guarantee = &Guarantee{Rule: SyncRule{Strict: true, Method: SyncFirst}}
	s.command = Command{Kind: KindTakeover, Takeover: &Takeover{Member: "h2", Off: []string{"h1", "h3"}, Manual: true, LossAccepted: true}}
}

func TestTakeoverLiftsObstacles(t *testing.T) {
	behind := func(s *scene) { s.Disk.Current = s.Disk.Current[:1] }
	checkScenes(t, (*scene).orderTakeover, func(s *scene) string {
		s.apply(s.command)
		disk := cmp.Or(s.Disk, new(diskowner.Disk))
		return trueOnes(map[string]bool{
			"suspended": s.StrictSuspended.Equal(s.now), "successor": s.Successor == "h2", "disk": disk.Accepted == "h2", "standby": disk.Standby == "h2",
		})
	}, []sceneRow[string]{
		{"an operator accepts the loss", nil, "successor suspended"},
		{"the operator accepts no loss", func(s *scene) { s.command.Takeover.LossAccepted = false }, "suspended"},
		{"the takeover is automatic", func(s *scene) { s.command.Takeover.Manual = false }, ""},
		{"the member has no server", func(s *scene) { s.Backend("h2").Agent = "" }, ""},
		{"the primary has no agent and is still up", func(s *scene) { s.Backend("h1").Agent = "" }, "suspended"},
		{"replication is not synchronous", func(s *scene) { s.Guarantee = nil }, "successor"},
		{"replication is not strict", func(s *scene) { s.Guarantee.Rule.Strict = false }, "successor"},
		{"it has been suspended earlier", func(s *scene) { s.StrictSuspended = testStart }, "successor"},
		{"the member's DRBD disk is in sync", func(s *scene) { s.shareDisk("h1", "h2") }, "suspended"},
		{"its DRBD disk is behind", func(s *scene) { s.shareDisk("h1", "h2"); behind(s) }, "disk suspended"},
		{"it is a standby of a DRBD server", func(s *scene) { s.shareDisk("h1", "h3") }, "standby suspended"},
		{"its DRBD disk was set aside", func(s *scene) { s.shareDisk("h2", "h3"); *s.Disk = s.Disk.SetAside() }, "suspended"},
	})
}

func TestTakeoverLeavesOthersBehind(t *testing.T) {
	s := newScene(t)
	s.Backend("h3").Status = StatusDetached
	if s.LeftBehind("h1") {
		t.Error("LeftBehind(h1) = true before any takeover, want false")
	}
	s.orderTakeover()
	s.apply(s.command)
	for name, want := range map[string]Status{"h1": StatusDown, "h2": StatusUp, "h3": StatusDetached} {
		if got, left := s.Backend(name).Status, s.LeftBehind(name); got != want || left != (name != "h2") {
			t.Errorf("%s is %s and left behind: %t; want %s, and all but h2 left behind", name, got, left, want)
		}
	}
}
