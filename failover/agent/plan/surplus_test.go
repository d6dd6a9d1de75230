package plan

import (
	"fmt"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// surplusVerdict describes the agent's judgment of the WAL that the cluster lacks (S6).
func surplusVerdict(v View) string {
	switch keeps, expendable, x := v.judgeSurplus(); {
	case keeps != "":
		return "kept"
	case expendable:
		return "expendable"
	case x != Surplus{}:
		return fmt.Sprintf("examine from %v, limit %v", x.From, x.Limit)
	}
	return "unknown"
}

// replacedWithSurplus makes h2 the stopped primary of timeline 1, which has written WAL beyond the fork.
func replacedWithSurplus(v *View) {
	stoppedAsPrimary(v)
	serverForkedAt(v)
	v.State.MaxLoss, v.Server.WALLimit = time.Minute, 0x1000
	ownBackend(v).Status, ownBackend(v).Role = cluster.StatusDown, cluster.RoleUnknown
}

// markedAsDiverged makes the leader mark h2, which had followed the primary up to the given position.
func markedAsDiverged(v *View, after cluster.LSN) {
	b := ownBackend(v)
	b.Status, b.Rebuild, b.Diverged, b.DivergedAfter = cluster.StatusQuarantined, true, true, after
}

func TestSurplusOfReplacedPrimary(t *testing.T) {
	const examined = "examine from 0/80, limit 1m0s"
	checkVariants(t, surplusVerdict, replacedWithSurplus, []variant{
		{"it has WAL beyond the fork", nil, examined},
		{"it once flushed WAL as a standby", func(v *View) { v.State.Marks.Flushed = map[string]cluster.LSN{"h2": 0x40} }, examined},
		{"it was shut down at the fork", func(v *View) { v.Server.End = 0x80 }, "expendable"},
		{"it has crashed after a checkpoint at the fork", func(v *View) { v.Server.End, v.Server.Clean = 0x80, false }, examined},
		{"it runs as a standby at the fork", func(v *View) { serverBecomes(v, cluster.ServerStandby); v.Server.End, v.Server.WALLimit = 0x80, 0 }, "expendable"},
		{"failover.max_loss is off", func(v *View) { v.State.MaxLoss = 0 }, "expendable"},
		{"it is not a backend", removedFromCluster, "expendable"},
		{"the cluster still names it as the primary", func(v *View) { v.State.Primary = "h2" }, "expendable"},
		{"its data is on a DRBD disk", ownsSharedDisk, "expendable"},
		{"an operator has requested its rebuild", rebuildRequested, "expendable"},
		{"an operator's command has marked it for a rebuild", markedForRebuild, "expendable"},
		{"it is a base backup", func(v *View) { v.Server.Backup = true }, "expendable"},
		{"it is a restored backup", func(v *View) { v.Files.Replay = Replay{To: 0x900, Timeline: 1} }, "expendable"},
		{"it is an old snapshot, which the leader has marked", func(v *View) { markedAsDiverged(v, 0); v.Server.End, v.Server.WALLimit = 0x60, 0x70 }, "expendable"},
		{"it belongs to another cluster", func(v *View) { v.Server.SystemID = 9 }, "expendable"},
		{"its newer timeline is left to an operator", func(v *View) { serverForkedAt(v, 0x80, 0x200) }, "expendable"},
		{"its control file cannot be read", controlFileUnreadable, "unknown"},
	})
}

func TestSurplusBeginsWhereHistoriesPart(t *testing.T) {
	onSecondTimeline := func(v *View) {
		replacedWithSurplus(v)
		serverForkedAt(v, 0x80)
		clusterForkedAt(v, 0x80, 0x200)
		v.State.PrimaryTerms[1].Backend = "h2"
	}
	checkVariants(t, surplusVerdict, onSecondTimeline, []variant{
		{"the cluster has forked from the server's timeline", nil, "examine from 0/200, limit 1m0s"},
		{"the cluster has skipped that timeline", func(v *View) { v.State.History = forksAt(0x80) }, "examine from 0/80, limit 1m0s"},
		{"the server lacks its history file", func(v *View) { v.Server.History = nil }, "examine from 0/80, limit 1m0s"},
		{"a standby has the cluster's history", func(v *View) { stoppedAsStandby(v); serverForkedAt(v, 0x80, 0x200) }, "expendable"},
	})
}

func TestSurplusOfSecondPrimary(t *testing.T) {
	const sinceLastFollowed, sinceFork = "examine from 0/500, limit 1m0s", "examine from 0/80, limit 0s"
	secondPrimary := func(v *View) {
		replacedWithSurplus(v)
		serverForkedAt(v, 0x80)
		markedAsDiverged(v, 0x500)
	}
	checkVariants(t, surplusVerdict, secondPrimary, []variant{
		{"a standby was started as a primary", nil, sinceLastFollowed},
		{"it runs as a standby again", func(v *View) { serverBecomes(v, cluster.ServerStandby); v.Server.WALLimit = 0 }, sinceLastFollowed},
		{"the leader has not marked it yet", func(v *View) {
			*ownBackend(v) = cluster.Backend{Name: "h2", Status: cluster.StatusDown}
			v.State.Marks.Flushed = map[string]cluster.LSN{"h2": 0x500}
		}, sinceLastFollowed},
		{"the cluster has since forked after the end of its WAL", func(v *View) { clusterForkedAt(v, 0x80, 0x2000) }, sinceLastFollowed},
		{"it has never followed the primary", func(v *View) { markedAsDiverged(v, 0) }, sinceFork},
		{"it has never followed the primary of timeline 1", func(v *View) { markedAsDiverged(v, 0); serverForkedAt(v); clusterForkedAt(v) }, "examine from 0/0, limit 0s"},
		{"its own promotion has used the timeline's number", func(v *View) { serverForkedAt(v, 0x90) }, sinceFork},
		{"the cluster has since left that timeline after the end of its WAL", func(v *View) { serverForkedAt(v, 0x90); clusterForkedAt(v, 0x80, 0x2000) }, sinceFork},
		{"it was promoted to a newer timeline", func(v *View) { serverForkedAt(v, 0x80, 0x600) }, "examine from 0/600, limit 0s"},
	})
}

func TestSurplusWithoutClusterHistory(t *testing.T) {
	checkVariants(t, surplusVerdict, func(v *View) { replacedWithSurplus(v); v.State.History = nil }, []variant{
		{"a replaced primary cannot be compared", nil, "unknown"},
		{"failover.max_loss is off", func(v *View) { v.State.MaxLoss = 0 }, "expendable"},
		{"an operator has requested its rebuild", rebuildRequested, "expendable"},
		{"an operator has accepted the loss", func(v *View) { v.State.PrimaryTerms[0].LossAccepted = true }, "expendable"},
		{"a rewind was interrupted", func(v *View) { v.Files.Marker = true }, "expendable"},
		{"it ran as a standby", stoppedAsStandby, "expendable"},
		{"its newer timeline is left to an operator", func(v *View) { serverForkedAt(v, 0x80, 0x200) }, "expendable"},
	})
}

func TestExaminationPrecedesDiscarding(t *testing.T) {
	checkVariants(t, Next, replacedWithSurplus, []variant{
		{"a rewind is due", nil, "examine..."},
		{"the server also lacks standby.signal", func(v *View) { v.Server.StandbySignal = false }, "examine..."},
		{"an operator has shut the server down", func(v *View) { v.Stopped = StoppedByOperator }, "none: an operator has shut the server down"},
		{"an operator rebuilds a server without a control file", func(v *View) { controlFileUnreadable(v); rebuildRequested(v) }, "rebuild from h1 for recovery 8..."},
		{"the server is not a backend", removedFromCluster, "none: h2 is not a backend of the cluster"},
		{"there is no cluster state", func(v *View) { v.State = nil }, "none: there is no cluster state yet"},
	})
}

func TestExaminationForWaitingLeader(t *testing.T) {
	const waits = "none: the server needs a rebuild"
	checkVariants(t, Next, func(v *View) { replacedWithSurplus(v); markedAsDiverged(v, 0x40) }, []variant{
		{"the leader has marked the server", nil, "examine..."},
		{"its host could start it as a primary", func(v *View) { v.Server.StandbySignal = false }, "stop..."},
		{"it is detached", func(v *View) { ownBackend(v).Status = cluster.StatusDetached }, "none: detached by an operator"},
		{"a switchover has begun", func(v *View) { operationReaches(v, cluster.Switchover, cluster.PhaseCheckpoint) }, waits},
		{"there is no primary", noPrimaryRecorded, "none: the server will be rebuilt when there is a primary"},
		{"its control file cannot be read", controlFileUnreadable, "none: the control file cannot be read..."},
		{"that does not matter without failover.max_loss", func(v *View) { controlFileUnreadable(v); v.State.MaxLoss = 0 }, waits},
	})
}

func TestQuarantineEndsWithMaxLoss(t *testing.T) {
	quarantined := func(v *View) {
		replacedWithSurplus(v)
		v.Examined = Examined{Of: Next(*v).Surplus, Commits: true, Span: time.Hour}
		v.State.Problems = []cluster.Problem{{Kind: cluster.ProblemCommitsKept, Backend: "h2"}}
	}
	checkVariants(t, func(v View) bool { return Report(v).Expendable }, quarantined, []variant{
		{"the commits span more than the limit", nil, false},
		{"an operator has turned the limit off", func(v *View) { v.State.MaxLoss = 0 }, true},
	})
}
