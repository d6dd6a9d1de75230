package plan

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestRetryOfFailedStep(t *testing.T) {
	const waits = "none: waiting before the next attempt"
	checkVariants(t, Next, func(v *View) { v.Server.Follows = Elsewhere }, []variant{
		{"the step has just failed", func(v *View) { stepFails(v, 1, false) }, waits},
		{"the retry is due", func(v *View) { stepFails(v, 1, false); timePasses(v, time.Minute) }, "follow from h1..."},
		{"the failure is final", func(v *View) { stepFails(v, 1, true); timePasses(v, time.Minute) }, waits},
		{"there is a new primary", func(v *View) { stepFails(v, 1, true); v.State.Primary = "h3" }, "follow from h3..."},
	})
}

func TestReportOfFailingStep(t *testing.T) {
	failing := func(v View) string { return Report(v).Failing }
	checkVariants(t, failing, func(v *View) { v.Server.Follows = Elsewhere }, []variant{
		{"the step has failed twice", func(v *View) { stepFails(v, 2, false) }, "follow: disk error"},
		{"the step has failed once", func(v *View) { stepFails(v, 1, false) }, ""},
		{"there is a new primary", func(v *View) { stepFails(v, 2, false); v.State.Primary = "h3" }, ""},
	})
}

func TestUnmanagedAgentOnlyCleansUp(t *testing.T) {
	const idle = "none: failover.mode is not managed"
	checkVariants(t, Next, func(v *View) { v.Managed, v.Files.Left = false, true }, []variant{
		{"the rebuilt server streams", nil, "settle..."},
		{"it does not stream yet (S9)", notStreaming, idle},
		{"the old directories are gone", func(v *View) { v.Files.Left = false }, idle},
		{"the primary has no majority", func(v *View) { recordedAsPrimary(v); majorityLost(v) }, idle},
	})
}

func TestPrimaryWithOtherData(t *testing.T) {
	reinstalled := func(v *View) {
		recordedAsPrimary(v)
		stoppedAsPrimary(v)
		v.Server.SystemID, v.Server.Unused = 9, true
	}
	checkVariants(t, Next, reinstalled, []variant{
		{"the data is an unused cluster", nil, "none: the primary's data was replaced by an unused cluster..."},
		{"the other cluster has data", func(v *View) { v.Server.Unused = false }, "none: the server has system identifier 9..."},
		{"an operator has requested the rebuild", func(v *View) { noPrimaryRecorded(v); rebuildRequested(v) }, "none: the rebuild is waiting for a primary"},
	})
}

func TestDetachedServerThatRunsAsPrimary(t *testing.T) {
	const leftAlone = "none: detached by an operator"
	returned := func(v *View) {
		runsAsPrimary(v)
		serverForkedAt(v)
		ownBackend(v).Status = cluster.StatusDetached
	}
	checkVariants(t, Next, returned, []variant{
		{"it is a replaced primary", nil, "stop from h1..."},
		{"another tool manages the roles", func(v *View) { v.Managed = false }, leftAlone},
		{"no server has replaced it", func(v *View) {
			clusterForkedAt(v)
			v.State.Primary, v.State.PrimaryTerms = "", v.State.PrimaryTerms[:1]
		}, leftAlone},
		{"an operator has promoted it since its own term", func(v *View) { serverForkedAt(v, 0x70); clusterForkedAt(v, 0x80, 0x200) }, leftAlone},
	})
}

func TestOldDataFollowsDuringRebuild(t *testing.T) {
	const follows, rebuilds = "follow from h1...", "rebuild from h1 for recovery 8..."
	checkVariants(t, Next, func(v *View) { rebuildRequested(v); v.Server.Follows = Elsewhere }, []variant{
		{"the old standby has another source", nil, follows},
		{"it is stopped", stoppedAsStandby, rebuilds},
		{"its data is marked as unusable", markedForRebuild, rebuilds},
		{"it has WAL beyond the fork", func(v *View) { serverForkedAt(v) }, rebuilds},
		{"it is on a newer timeline, and the history is unknown", func(v *View) { serverForkedAt(v, 0x80, 0x200); v.State.History = nil }, rebuilds},
		{"following has just failed", func(v *View) { stepFails(v, 1, false) }, rebuilds},
		{"that retry is due", func(v *View) { stepFails(v, 1, false); timePasses(v, time.Minute) }, follows},
		{"following the previous primary has failed", func(v *View) { stepFails(v, 1, false); v.State.Primary = "h3" }, "follow from h3..."},
		{"an earlier rebuild has begun in place", func(v *View) { dataDirectoryMissing(v); v.Files = Files{Marker: true, InPlace: true} }, "rebuild from h1 in place for recovery 8..."},
	})
}

func TestStoppedStandbyWithoutPrimary(t *testing.T) {
	const waits = "none: the server will be rebuilt when there is a primary"
	checkVariants(t, Next, func(v *View) { noPrimaryRecorded(v); stoppedAsStandby(v) }, []variant{
		{"its data is intact", nil, "start as standby..."},
		{"a rewind was interrupted", func(v *View) { v.Files.Marker = true }, waits},
		{"it is marked for a rebuild", markedForRebuild, waits},
	})
}
