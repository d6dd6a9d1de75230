package plan

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestCheckpointBeforeSwitchover(t *testing.T) {
	const checkpoints, waits = "checkpoint for operation 5...", "none: waiting for the sessions to drain"
	begun := func(v *View) { recordedAsPrimary(v); operationReaches(v, cluster.Switchover, cluster.PhaseCheckpoint) }
	done := func(v *View) { v.Tried[ActionCheckpoint] = Attempt{For: Next(*v).For, Final: true} }
	checkVariants(t, Next, begun, []variant{
		{"the switchover has begun", nil, checkpoints},
		{"the checkpoint is complete", done, waits},
		{"the checkpoint was that of an earlier switchover", func(v *View) { done(v); v.State.Operation.ID = 6 }, "checkpoint for operation 6..."},
		{"the retry of a failed checkpoint is due", func(v *View) { stepFails(v, 1, false); timePasses(v, time.Minute) }, checkpoints},
		{"the primary has stopped", stoppedAsPrimary, waits},
		{"there is an outage", func(v *View) { v.State.Outage = &cluster.Outage{} }, waits},
	})
	checkVariants(t, func(v View) bool { return Report(v).Flushed }, begun, []variant{
		{"a complete checkpoint is reported", done, true},
		{"a failed checkpoint is not reported as complete", func(v *View) { stepFails(v, 1, true) }, false},
	})
}

func TestStoppedStandbyDuringOperation(t *testing.T) {
	const starts, waits, awaitsRebuild = "start as standby for operation 5...", "none: failover: detach", "none: the server will be rebuilt..."
	checkVariants(t, Next, func(v *View) { stoppedAsStandby(v); operationReaches(v, cluster.Failover, cluster.PhaseDetach) }, []variant{
		{"its data is intact", nil, starts},
		{"the operation is a switchover", func(v *View) { v.State.Operation.Kind, v.State.Operation.Phase = cluster.Switchover, cluster.PhaseStop }, starts},
		{"a rewind was interrupted", func(v *View) { v.Files.Marker = true }, waits},
		{"it has run as a primary", stoppedAsPrimary, waits},
		{"it is on a newer timeline", func(v *View) { serverForkedAt(v, 0x80, 0x200) }, waits},
		{"an operator has shut it down", func(v *View) { v.Stopped = StoppedByOperator }, waits},
		{"it is marked for a rebuild", markedForRebuild, awaitsRebuild},
		{"it is being rebuilt", rebuildRequested, awaitsRebuild},
	})
}

func TestRunningStandbyDuringOperation(t *testing.T) {
	const detaches = "detach for operation 5..."
	catchUp := func(backend string, end cluster.LSN) func(*View) {
		return func(v *View) {
			v.State.Operation.CatchUp = &cluster.CatchUp{Backend: backend, Source: "h3", Timeline: 2, End: end}
		}
	}
	checkVariants(t, Next, func(v *View) { operationReaches(v, cluster.Failover, cluster.PhaseDetach) }, []variant{
		{"it streams from the failed primary", nil, detaches},
		{"its WAL receiver could start again", notStreaming, detaches},
		{"it has to fetch WAL", catchUp("h2", 0x901), "follow from h3 for operation 5..."},
		{"it has fetched that WAL", catchUp("h2", 0x900), detaches},
		{"another standby has to fetch WAL", catchUp("h4", 0x901), detaches},
		{"it is the old primary, and marked for a rebuild", func(v *View) { v.State.Operation.Old, v.State.Former = "h2", "h2"; markedForRebuild(v) }, detaches},
		{"a switchover promotes another standby", func(v *View) {
			v.State.Operation = &cluster.Operation{ID: 5, Kind: cluster.Switchover, Phase: cluster.PhasePromote, Old: "h1", Candidate: "h3"}
		}, "none: switchover: promote"},
	})
}

func chosenAsCandidate(v *View) {
	serverBecomes(v, cluster.ServerStandby)
	operationReaches(v, cluster.Failover, cluster.PhasePromote)
	v.State.Operation.Candidate = "h2"
}

func candidatePromoted(v *View) { runsAsPrimary(v); serverForkedAt(v, 0x80, 0x900) }

func TestStepsOfCandidate(t *testing.T) {
	const startsAsStandby = "start as standby for operation 5..."
	checkVariants(t, Next, chosenAsCandidate, []variant{
		{"it runs as a standby", nil, "promote for operation 5..."},
		{"the operation is in another phase", func(v *View) { v.State.Operation.Phase = cluster.PhaseDetach }, "none: failover: detach"},
		{"it has stopped after its promotion", func(v *View) { candidatePromoted(v); stoppedAsPrimary(v) }, "start as primary for operation 5..."},
		{"it has stopped as a standby of a newer timeline", func(v *View) { serverForkedAt(v, 0x80, 0x900); stoppedAsStandby(v) }, startsAsStandby},
		{"it has stopped as a primary without a new timeline", stoppedAsPrimary, startsAsStandby},
	})
}

func TestReportOfPromotion(t *testing.T) {
	checkVariants(t, func(v View) bool { return Report(v).Promoted }, func(v *View) { chosenAsCandidate(v); runsAsPrimary(v) }, []variant{
		{"the candidate has a new timeline", candidatePromoted, true},
		{"it runs as a primary on the old timeline", nil, false},
		{"its host owns the DRBD disk", ownsSharedDisk, true},
		{"its host has lost the DRBD disk", func(v *View) { ownsSharedDisk(v); v.Disk.Usable = false }, false},
	})
	checkVariants(t, func(v View) string { return Report(v).Failed }, chosenAsCandidate, []variant{
		{"the promotion has used up its tries", func(v *View) { stepFails(v, PromoteTries, false) }, "promote: disk error"},
		{"it has a try left", func(v *View) { stepFails(v, PromoteTries-1, false) }, ""},
		{"it has failed in an earlier failover", func(v *View) { stepFails(v, PromoteTries, true); v.State.Operation.ID = 6 }, ""},
		{"a start has failed as often", func(v *View) { stoppedAsStandby(v); stepFails(v, PromoteTries, false) }, ""},
		{"the candidate is a primary on the old timeline", runsAsPrimary, "the server is running as a primary on the cluster's timeline 2..."},
		{"a step fails after the promotion", func(v *View) { candidatePromoted(v); majorityLost(v); stepFails(v, 1, false) }, ""},
	})
}

func TestReportOfOldPrimaryInSwitchover(t *testing.T) {
	inPhase := func(phase cluster.Phase) func(*View) {
		return func(v *View) { recordedAsPrimary(v); operationReaches(v, cluster.Switchover, phase) }
	}
	checkVariants(t, func(v View) bool { return Report(v).Stopped }, inPhase(cluster.PhaseStop), []variant{
		{"it has written its shutdown checkpoint", stoppedAsPrimary, true},
		{"it was shut down as a standby", stoppedAsStandby, false},
	})
	checkVariants(t, func(v View) bool { return Report(v).Restarted }, inPhase(cluster.PhaseRestart), []variant{
		{"it runs on its old timeline", nil, true},
		{"it was promoted to a new timeline", func(v *View) { serverForkedAt(v, 0x80, 0x900) }, false},
	})
}

func TestReportOfStoppedServer(t *testing.T) {
	checkVariants(t, func(v View) bool { return Report(v).WasPrimary }, stoppedAsStandby, []variant{
		{"it ran as a standby", nil, false},
		{"it ran as a primary", stoppedAsPrimary, true},
	})
	halted := func(v *View) { stoppedAsStandby(v); v.Stopped = StoppedByOperator }
	checkVariants(t, func(v View) bool { return Report(v).StaysStopped }, halted, []variant{
		{"an operator has shut it down", nil, true},
		{"the host has booted", func(v *View) { v.Stopped = StoppedBeforeAgent }, false},
		{"its data directory has been removed since", dataDirectoryMissing, false},
	})
}

func TestReportOfStreamedWAL(t *testing.T) {
	checkVariants(t, func(v View) cluster.LSN { return Report(v).Streamed }, func(v *View) { v.Server.Streamed = 0x900 }, []variant{
		{"it streams from the primary", nil, "0/900"},
		{"it streams from another server", func(v *View) { v.Server.Follows = "h3" }, "0/0"},
		{"it has no source, and there is no primary", func(v *View) { noPrimaryRecorded(v); v.Server.Follows = "" }, "0/0"},
	})
}
