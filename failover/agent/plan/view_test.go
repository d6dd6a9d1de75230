package plan

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestLastServerStartsDespiteOperator(t *testing.T) {
	halted := func(v *View) {
		stoppedAsStandby(v)
		v.Stopped, v.DownSince = StoppedByOperator, v.Now.Add(-v.RestartWait)
		for i := range v.State.Backends {
			v.State.Backends[i].Status = cluster.StatusDown
		}
	}
	checkVariants(t, func(v View) bool { return Report(v).StaysStopped }, halted, []variant{
		{"all servers have been down for restart_wait", nil, false},
		{"the server itself is still recorded as up", func(v *View) { ownBackend(v).Status = cluster.StatusUp }, false},
		{"another server is up", func(v *View) { v.State.Backend("h3").Status = cluster.StatusUp }, true},
		{"the server has just stopped", func(v *View) { v.DownSince = v.Now }, true},
		{"the time of the stop is unknown", func(v *View) { v.DownSince = time.Time{} }, true},
		{"the cluster is paused", func(v *View) { v.State.Paused = &cluster.Pause{} }, true},
		{"a failover is in progress", func(v *View) { operationReaches(v, cluster.Failover, cluster.PhaseDetach) }, true},
	})
}

func TestDataOfOtherCluster(t *testing.T) {
	checkVariants(t, View.isOtherCluster, func(v *View) { v.Server.SystemID, v.State.Replaced = 6, 6 }, []variant{
		{"it predates pgproxy adopt, and is marked for a rebuild", markedForRebuild, false},
		{"it has no such mark", nil, true},
		{"the server is not a backend", removedFromCluster, true},
		{"it has the mark, but never belonged to the cluster", func(v *View) { markedForRebuild(v); v.Server.SystemID = 9 }, true},
		{"a rebuild in place has begun", func(v *View) { v.Files.Marker = true }, false},
	})
}

func TestUnreadableControlFile(t *testing.T) {
	checkVariants(t, View.controlUnreadable, controlFileUnreadable, []variant{
		{"the stopped server has no identifier", nil, true},
		{"a starting server has none either", func(v *View) { v.Server.State = cluster.ServerStarting }, false},
		{"a rewind has begun", func(v *View) { v.Files.Marker = true }, false},
	})
}

func TestRebuildAfterFallbackToBaseBackup(t *testing.T) {
	fallenBack := func(v *View) { rebuildRequested(v); ownBackend(v).Recovery.FromPrimary, v.Files.Rebuilt = true, 8 }
	checkVariants(t, Next, fallenBack, []variant{
		{"pg_basebackup has finished", nil, "none: the server is streaming from h1"},
		{"the data is still the restored backup", func(v *View) { v.Files.Replay = Replay{To: 0x900, Timeline: 2} }, "rebuild from h1 with pg_basebackup for recovery 8..."},
	})
}

func TestOnlyOwnPrimaryIsFenced(t *testing.T) {
	candidate := func(v *View) {
		v.State.Primary = "h1"
		operationReaches(v, cluster.Failover, cluster.PhasePromote)
		v.State.Operation.Candidate = "h2"
	}
	checkVariants(t, View.FenceDue, func(v *View) { recordedAsPrimary(v); majorityLost(v) }, []variant{
		{"the recorded primary has no majority", nil, true},
		{"it already runs as a standby", func(v *View) { serverBecomes(v, cluster.ServerStandby) }, false},
		{"it was promoted by hand to another timeline", func(v *View) { serverForkedAt(v, 0x80, 0x900) }, false},
		{"another server is the primary of its timeline", func(v *View) { v.State.Primary = "h1" }, false},
		{"it is a promoted candidate", func(v *View) { candidate(v); serverForkedAt(v, 0x80, 0x900) }, true},
		{"it is a candidate that was started without a promotion", candidate, false},
	})
}

func TestSuspensionRestartsCountdownToFence(t *testing.T) {
	now := scriptStart.Add(time.Minute)
	majorityLeft := func(v View) time.Duration { v.SetNow(now, 5*time.Second); return v.QuorumUntil.Sub(v.Now) }
	checkVariants(t, majorityLeft, func(v *View) { v.QuorumUntil = scriptStart }, []variant{
		{"the process was suspended for a minute", nil, time.Duration(0)},
		{"it has run all the time", func(v *View) { v.Now = now.Add(-5 * time.Second) }, -time.Minute},
		{"it is the first call", func(v *View) { v.Now = time.Time{} }, -time.Minute},
		{"the lease has outlasted the suspension", func(v *View) { v.QuorumUntil = now.Add(time.Second) }, time.Second},
	})
}
