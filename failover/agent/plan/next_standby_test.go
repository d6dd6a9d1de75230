package plan

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestMissingDataAfterUpgrade(t *testing.T) {
	const missing = "none: the data directory is missing..."
	upgraded := func(v *View) {
		dataDirectoryMissing(v)
		markedForRebuild(v)
		v.Files.Upgrade.Known = true
		v.State.Upgrade = &cluster.Upgrade{Version: 18, Committed: true, Old: &cluster.OldVersion{Standby: "h3"}}
	}
	checkVariants(t, Next, upgraded, []variant{
		{"another standby is rebuilt first", nil, "none: the server will be rebuilt after h3..."},
		{"this standby is the first", func(v *View) { v.State.Upgrade.Old.Standby = "h2" }, missing},
		{"a standby has the new version", func(v *View) { v.State.Upgrade.Old = nil }, missing},
		{"no rebuild is planned", func(v *View) { ownBackend(v).Rebuild = false }, missing},
	})
}

func TestStandbyThatRefusesLogins(t *testing.T) {
	const waits = "none: the server is starting"
	checkVariants(t, Next, func(v *View) { serverBecomes(v, cluster.ServerStarting) }, []variant{
		{"it has just been started", nil, waits},
		{"it was rewound", func(v *View) { v.Files.Marker = true }, waits},
		{"the primary lacks its WAL", func(v *View) { v.Server.LogGone = true }, waits},
		{"it was rewound, and the primary lacks its WAL", func(v *View) { v.Files.Marker, v.Server.LogGone = true, true }, "rebuild from h1..."},
		{"hot_standby is off", func(v *View) { v.Server.NoHotStandby, v.Server.Follows = true, "h1" }, waits},
		{"hot_standby is off, and it follows another server", func(v *View) { v.Server.NoHotStandby, v.Server.Follows = true, "h3" }, "stop from h1..."},
	})
}

func TestReplacedPrimaryGetsStandbySignal(t *testing.T) {
	const waits = "none: the server needs a rebuild"
	checkVariants(t, Next, func(v *View) { stoppedAsPrimary(v); markedForRebuild(v); v.Server.StandbySignal = false }, []variant{
		{"its host could start it", nil, "stop: the server is a replaced primary and must start as a standby"},
		{"it has standby.signal", func(v *View) { v.Server.StandbySignal = true }, waits},
		{"a rewind has taken charge of it", func(v *View) { v.Files = Files{Marker: true, Rewound: true} }, waits},
	})
}

func TestFirstStartOfBaseBackup(t *testing.T) {
	const starts = "start as standby from h1..."
	copied := func(v *View) {
		stoppedAsPrimary(v) // The control file is that of the source.
		serverForkedAt(v)
		rebuildRequested(v)
		v.Server.Backup, v.Files.Rebuilt = true, 8
	}
	checkVariants(t, Next, copied, []variant{
		{"a failover has discarded its last WAL", nil, "rebuild from h1 for recovery 8: the source server failed..."},
		{"it ends before the fork", func(v *View) { v.Server.End = 0x70 }, starts},
		{"the fork is unknown", func(v *View) { v.State.History = nil }, starts},
		{"it is on a timeline that is not recorded yet", func(v *View) { serverForkedAt(v, 0x80, 0x200) }, starts},
	})
}

func TestRequestedRestartOfStandby(t *testing.T) {
	const streams = "none: the server is streaming from h1"
	checkVariants(t, Next, func(v *View) { v.State.Restart = &cluster.Restart{Standby: "h2", Request: 4} }, []variant{
		{"it is this standby's turn", nil, "restart as standby from h1..."},
		{"it has been restarted", func(v *View) { v.Restart.Request = 4 }, streams},
		{"a switchover has begun", func(v *View) { operationReaches(v, cluster.Switchover, cluster.PhaseCheckpoint) }, streams},
	})
}

func TestStandbyThatNeverStreams(t *testing.T) {
	idle := func(v *View) { notStreaming(v); v.NotStreamingSince = v.Now.Add(-time.Hour) }
	checkVariants(t, Next, idle, []variant{
		{"it was rewound", func(v *View) { v.Files.Marker = true }, "rebuild from h1..."},
		{"it was not rewound", nil, "none: the server is not streaming from h1 yet"},
	})
}

func TestTimelineOfSameNumber(t *testing.T) {
	checkVariants(t, Next, stoppedAsStandby, []variant{
		{"the standby is on the cluster's timeline", nil, "start as standby from h1..."},
		{"its timeline has forked elsewhere", func(v *View) { serverForkedAt(v, 0x90) }, "rebuild from h1: the server's timeline 2 differs..."},
		{"it has run as a primary on that timeline", stoppedAsPrimary, "rebuild from h1: the server's timeline 2 differs..."},
	})
}

func TestStandbyWithPartialRecordBeyondFork(t *testing.T) {
	const rewinds = "rewind from h1: the cluster forked from timeline 1 at 0/80..."
	cutAtPage := func(v *View) {
		serverForkedAt(v)
		v.Server.End, v.Server.Replayed, v.Server.Follows = 8192, 0x80, ""
	}
	checkVariants(t, Next, cutAtPage, []variant{
		{"its WAL ends with a page, and its replay at the fork", nil, "follow from h1..."},
		{"its WAL ends inside a page", func(v *View) { v.Server.End += 8 }, rewinds},
		{"its replay has passed the fork", func(v *View) { v.Server.Replayed += 8 }, rewinds},
		{"its replay position is unknown", func(v *View) { v.Server.Replayed = 0 }, rewinds},
		{"its replay is delayed", func(v *View) { v.Server.Delayed = true }, rewinds},
	})
}

func TestRewindOrRebuild(t *testing.T) {
	checkVariants(t, Next, func(v *View) { clusterForkedAt(v, 0x80, 0x200) }, []variant{
		{"the standby has WAL beyond the fork", nil, "rewind from h1: the cluster forked from timeline 2 at 0/200..."},
		{"the rewind has failed", func(v *View) { stepFails(v, 1, true) }, "rebuild from h1..."},
		{"a rewind from the previous primary has failed", func(v *View) { stepFails(v, 1, true); v.State.Primary = "h3" }, "rewind from h3..."},
		{"a later fork lies before that of its timeline", func(v *View) { clusterForkedAt(v, 0x80, 0x200, 0x100) }, "rebuild from h1..."},
		{"the histories part before both of these forks", func(v *View) { clusterForkedAt(v, 0x80, 0x200, 0x100); serverForkedAt(v, 0x90) }, "rewind from h1..."},
		{"it ends before the fork, but has another history", func(v *View) { serverForkedAt(v, 0x90); v.Server.End = 0x100 }, "rewind from h1: the server's timeline 2 is not in the history of timeline 3"},
	})
}
