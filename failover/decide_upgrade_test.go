package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestUpgradeCheckpoint(t *testing.T) {
	begun := opHealthy.operator("upgrade h2")
	failed := begun.server("h1", "primary failed")
	checkOpStep(t, finishCheckpointPhase, []opCase{
		{"the checkpoint is written", begun.server("h1", "primary flushed"), "advance to drain"},
		{"it has failed", failed, "end: it did not work"},
		{"it has failed in an earlier operation", failed.outdated("h1"), "upgrade: h1 is writing a checkpoint"},
		{"writes fail", begun.server("h1", "primary flushed").inOutage(), "end: writes are failing on h1"},
	})
}

func TestUpgradeAwaitsConsumers(t *testing.T) {
	slots := opHealthy.state(func(s *cluster.State) { s.Logical = &cluster.Logical{Slots: []cluster.LogicalSlot{{Name: "feed"}}} })
	draining := slots.operator("upgrade h2", "advance drain")
	checkOpCurrent(t, (*pass).awaitsConsumers, []opCase{
		{"a consumer is behind", draining.server("h1", "primary slots=feed"), "true"},
		{"it has confirmed all commits", draining.server("h1", "primary slots=feed consumed"), "false"},
		{"the agent has not read the slots", draining, "true"},
		{"the agent does not report", draining.mute("h1"), "true"},
		{"the consumers have had their time", draining.after(12 * time.Second), "false"},
		{"there is no slot", opHealthy.operator("upgrade h2", "advance drain"), "false"},
		{"a switchover needs no consumer", slots.operator("promote h2", "advance drain"), "false"},
	})
}

func TestUpgradeConversion(t *testing.T) {
	const waits, rollsBack = "upgrade: h1 is converting its data", "advance h2 to promote: the agent of h1 does not report"
	converting := opHealthy.converting()
	converted := converting.server("h1", "stopped converted")
	gone := converting.mute("h1").after(5 * time.Second)
	checkOpStep(t, finishConvertPhase, []opCase{
		{"the conversion has succeeded", converted, "upgraded timeline 1 system 8"},
		{"that was in an earlier upgrade", converted.outdated("h1"), waits},
		{"it is under way", converting.server("h1", "busy stopped"), waits},
		{"the agent has just stopped reporting", converting.mute("h1"), waits},
		{"the agent is gone", gone, rollsBack},
		{"the leader has changed since", gone.elected(), waits},
		{"the target is away too", gone.server("h2", "starting"), "upgrade: the agent of h1 does not report, and h2 cannot be promoted"},
		{"a takeover has given up the primary", converting.takenOver().after(5*time.Second).server("h2", "starting"), rollsBack},
	})
}

func TestUpgradeRebuildsOneStandbyFirst(t *testing.T) {
	upgraded := opHealthy.upgraded()
	first := upgraded.operator("recover h2")
	checkOpServer(t, "h2", (*pass).awaitsFirstRebuild, []opCase{{"the target comes first", upgraded, "false"}})
	checkOpServer(t, "h3", (*pass).awaitsFirstRebuild, []opCase{
		{"the first rebuild has not begun", upgraded, "true"},
		{"it is under way", first, "true"},
		{"it has failed", first.state(func(s *cluster.State) { s.Backend("h2").Recovery = &cluster.Recovery{Failed: "too little space"} }), "false"},
		{"its agent is gone", first.mute("h2").after(5 * time.Second), "false"},
		{"its server is detached", upgraded.operator("detach h2"), "false"},
		{"its server is removed", upgraded.operator("remove h2"), "false"},
		{"there was no upgrade", opHealthy.markedForRebuild("h2"), "false"},
	})
}
