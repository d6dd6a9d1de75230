package plan

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestPrimaryThatMustNotStart(t *testing.T) {
	const lostWAL = "none: the server has lost WAL that a standby received from it..."
	checkVariants(t, Next, func(v *View) { recordedAsPrimary(v); stoppedAsPrimary(v); v.Stopped = StoppedBeforeAgent }, []variant{
		{"the host has booted", nil, "start as primary..."},
		{"a standby has more WAL", func(v *View) { v.LostWAL = true }, lostWAL},
		{"the leader has recorded lost WAL", func(v *View) { noPrimaryRecorded(v); markedForRebuild(v); v.State.Restored = true }, lostWAL},
		{"it is marked for a rebuild", func(v *View) { noPrimaryRecorded(v); markedForRebuild(v) }, "none: the server should be the primary, but cannot be started without a rebuild"},
	})
}

func TestFencedPrimaryNeedsMajority(t *testing.T) {
	fenced := func(v *View) {
		recordedAsPrimary(v)
		serverBecomes(v, cluster.ServerStandby)
		majorityLost(v)
		v.Files.Fenced = true
	}
	checkVariants(t, Next, fenced, []variant{
		{"it runs as a standby", nil, "none: the server was fenced, and there is no majority yet"},
		{"the agent has not made it a standby", func(v *View) { v.Files.Fenced = false }, "none: the server should be the primary but is running as a standby"},
		{"it is stopped", stoppedAsStandby, "none..."},
		{"it is stopped, and the majority is back", func(v *View) { stoppedAsStandby(v); v.QuorumUntil = v.Now.Add(1) }, "start as primary: the server was fenced..."},
	})
}

func TestCrashedPrimaryWaitsOnlyForPromotableStandby(t *testing.T) {
	const starts = "start as primary: the server has crashed, and no standby can be promoted"
	crashed := func(v *View) {
		recordedAsPrimary(v)
		stoppedAsPrimary(v)
		v.Server.Clean, v.State.Backend("h3").Status = false, cluster.StatusDown
	}
	checkVariants(t, Next, crashed, []variant{
		{"a standby is up", nil, "none: the server has crashed; waiting for the leader to begin a failover"},
		{"the standby is marked for a rebuild", func(v *View) { v.State.Backend("h1").Rebuild = true }, starts},
		{"the standby has failover_priority 0", func(v *View) { v.State.Backend("h1").Preference.Rank = -cluster.DefaultPriority }, starts},
		{"only the server itself was last seen as a standby", func(v *View) {
			noPrimaryRecorded(v)
			ownBackend(v).Role, v.State.Backend("h1").Status = cluster.RoleStandby, cluster.StatusDown
		}, starts},
	})
}

func TestReportOfUntriedStart(t *testing.T) {
	booted := func(v *View) { recordedAsPrimary(v); stoppedAsPrimary(v); v.Stopped = StoppedBeforeAgent }
	checkVariants(t, func(v View) bool { return Report(v).Untried }, booted, []variant{
		{"the host has booted", nil, true},
		{"the server has not been inspected", func(v *View) { v.Server = Server{} }, true},
		{"the cluster state does not list the server yet", func(v *View) { removedFromCluster(v); v.Server.SystemID = 9 }, true},
		{"the server belongs to another cluster", func(v *View) { v.Server.SystemID = 9 }, false},
		{"the data directory is missing", dataDirectoryMissing, false},
		{"the control file cannot be read", controlFileUnreadable, false},
		{"a rewind was interrupted", func(v *View) { v.Files.Marker = true }, false},
		{"a start has failed", func(v *View) { stepFails(v, 1, false) }, false},
		{"the server has run since the agent started", func(v *View) { v.Stopped = StoppedUnknown }, false},
	})
}
