package plan

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Server is the condition of the local server as found by one inspection. Its WAL positions are on Timeline.
type Server struct {
	State    cluster.ServerState
	SystemID uint64
	Timeline uint32
	End      cluster.LSN // end of the server's WAL; see cluster.Local.End
	History  []cluster.Fork
	WAL      *cluster.WALExtent // see cluster.Local.WAL
	// WALLimit is a position that the WAL of a stopped former primary does not exceed. It is 0 if that is unknown.
	WALLimit cluster.LSN
	Unused   bool // true if the server belongs to another cluster and has only what initdb creates
	// RecordedTimeline is the cluster's timeline at the time of the inspection; the cluster may be on a newer
	// one by now. Recorded is the history of that timeline, if this server has its history file. It is the
	// fallback for a cluster state without a history.
	Recorded         []cluster.Fork
	RecordedTimeline uint32

	// Clean, WasPrimary and Backup describe a stopped server. Clean is true if the control file shows a clean
	// shutdown, and WasPrimary if it shows that the server ran as a primary. Backup is true for a base backup
	// or a rewound data directory that has not been started yet. Its control file comes from the source
	// server, so WasPrimary may be true even if this server never was a primary.
	Clean, WasPrimary, Backup bool

	Stopping      bool // true while the server is shutting down
	StandbySignal bool // true if standby.signal exists
	Rewindable    bool // true if data checksums or wal_log_hints are on, as pg_rewind requires

	// Follows is the backend that a standby replicates from. It is "" if primary_conninfo is empty, and
	// Elsewhere if primary_conninfo or the slot name differ from the values that this agent would write.
	Follows  string
	Receiver bool // true if the standby has a WAL receiver
	// ReceiverMayStart is true if primary_conninfo was emptied so recently that a WAL receiver may still
	// start with the old value.
	ReceiverMayStart bool
	Streaming        bool
	// Replays is true while the standby is still replaying the WAL that it had on disk when it started. End
	// is not final yet in that case.
	Replays bool
	LogGone bool // true if the source has removed the WAL that the standby needs next
	// Insufficient describes the settings that are lower than on the primary and have therefore paused WAL
	// replay. It is "" if there are none.
	Insufficient string

	// NoHotStandby is true for a standby that runs with hot_standby = off. Such a standby refuses all logins,
	// so its State is ServerStarting and Follows is read from its configuration files.
	NoHotStandby bool
	// Restores is true for a standby that has a restore_command and can change it without a restart.
	Restores bool
	// Streamed is the WAL position that the WAL receiver has reached, or 0 if the server is not streaming.
	Streamed cluster.LSN
	// Replayed is the replay position of a running standby. DelaysReplay is true while it waits for
	// recovery_min_apply_delay.
	Replayed     cluster.LSN
	DelaysReplay bool
	// Recovering is the start of the WAL segment that a starting server is replaying, or 0 if that is unknown.
	Recovering cluster.LSN
	// ReplayTimeline is the timeline that replay had reached after Replayed was read. It is known only for a restored
	// server that waits for WAL or streams, and otherwise 0.
	ReplayTimeline uint32

	DiskSlow bool
	Delayed  bool // true if recovery_min_apply_delay is set

	Promotion cluster.Promoted // see cluster.Local.Promotion
}

// Elsewhere is the value of Server.Follows for a standby whose replication settings were not written by this
// agent.
const Elsewhere = "?"

// Files is the state that the agent has recorded on disk. It survives restarts of pgproxy and of the server.
type Files struct {
	// Marker is true if a rewind or an in-place rebuild has begun. Unless Rewound is also true, only a
	// rebuild makes the data directory usable again.
	Marker  bool
	InPlace bool // true if the marker belongs to an in-place rebuild
	Rewound bool // true if the rewind has finished and the server has not been started since
	// Fenced is true if the primary was restarted as a standby because this member lost contact with the
	// majority of the members.
	Fenced  bool
	Left    bool   // true if a rebuild is unfinished, or has left old directories to remove
	Moving  bool   // true if a complete base backup has not been fully moved into place
	Rebuilt uint64 // ID of the rebuild request (cluster.Recovery) that produced the current data directory
	Replay  Replay // what the current data directory has to replay after a restore
	Upgrade UpgradeFiles
}

// hasLeftovers reports whether a rewind or a rebuild has left something for ActionCleanUp.
func (f Files) hasLeftovers() bool { return f.Marker || f.Left || f.Replay.Pending() }

// needCleanUp is like hasLeftovers, but includes the record of a fence.
func (f Files) needCleanUp() bool { return f.hasLeftovers() || f.Fenced }

// satisfy reports whether the data directory is the result of the rebuild request r. A restored backup does not count
// once r has fallen back to pg_basebackup.
func (f Files) satisfy(r *cluster.Recovery) bool {
	restoreGivenUp := r.FromPrimary && f.Replay.Pending()
	return f.Rebuilt == r.ID && !restoreGivenUp
}

// Attempt records the failed attempts at a step.
type Attempt struct {
	// For identifies the step and the cluster state that it was meant for. See View.purpose.
	For   string
	Err   string
	Count int
	Final bool // true if retrying the same step is pointless
	Again time.Time
}

// barsRetry reports whether the same step must not run again at the given time.
func (t Attempt) barsRetry(now time.Time) bool { return t.Final || now.Before(t.Again) }

// View is the complete input of Next.
type View struct {
	Now     time.Time
	Backend string         // backend name of the local server
	State   *cluster.State // cluster state that this member has applied; nil if there is none yet
	Server  Server
	Files   Files
	// Tried holds the last failed attempt of each action. A successful checkpoint is recorded here too,
	// because no inspection can detect it.
	Tried map[Action]Attempt

	StoppingSince time.Time // when the shutdown was first seen or last advanced; zero if the server is not shutting down
	Stopped       StopCause
	// Updated is true if the postgres binary has changed since a package manager stopped the server, and that package
	// manager has finished.
	Updated bool
	// DownSince is when the server was first seen down. It is zero if the server is running, or if the agent
	// could not determine how it stopped.
	DownSince time.Time

	LostWAL      bool // true if Compare has found a standby that is ahead of this primary
	CrashedAgain bool // true if the server is down after its second crash within cluster.CrashWindow

	Restart cluster.RestartResult // result of the last restart that pgproxy restart requested

	PrimaryOf uint32 // timeline on which this server was last known to be the primary; 0 if it was not the primary

	// NotStreamingSince is since when a standby has neither streamed nor obtained WAL in another way. It is
	// zero while the standby streams.
	NotStreamingSince time.Time
	// QuorumUntil is the time until which this member is known to have a majority (Deps.QuorumUntil). It is
	// moved up to the current time when the agent starts or resumes after a pause.
	QuorumUntil time.Time

	Examined Examined // result of the last ActionExamine

	HasCommand   bool // true if the host has agent.rebuild_command
	Unusable     Unusable
	Replay       ReplayWatch
	StallTimeout time.Duration // takes the place of ReplayStallTimeout unless it is 0

	Disk        DiskView
	Managed     bool // failover.mode is managed
	FenceAfter  time.Duration
	StartWait   time.Duration
	RestartWait time.Duration
}

// StopCause is the reason why the server is not running, as far as the agent has observed it.
type StopCause uint8

// These are the values of StopCause.
const (
	StoppedUnknown     StopCause = iota // the server is running, has crashed, or was stopped by the agent
	StoppedBeforeAgent                  // the server has not been seen running since the agent started
	StoppedByOperator                   // the server was running and was shut down cleanly, but not by the agent
	// StoppedFilled means that the data directory was missing, and someone other than the agent has since put
	// files there. The server has not been started on them yet.
	StoppedFilled
)

// neededAsLastServer reports whether the agent should start this server even if an operator stopped it. That
// is the case if no other backend is up and the server has been down for RestartWait, unless the cluster is
// paused or a failover or switchover is in progress. The reason is that a PostgreSQL update may stop one
// server after another and start none of them again.
func (v View) neededAsLastServer() bool {
	for i := range v.State.Backends {
		if b := &v.State.Backends[i]; b.Name != v.Backend && b.Status == cluster.StatusUp {
			return false
		}
	}
	waitedEnough := !v.DownSince.IsZero() && v.Now.Sub(v.DownSince) >= v.RestartWait
	return v.State.Paused == nil && v.State.Operation == nil && waitedEnough
}

// staysStopped reports whether the agent leaves the server down because an operator shut it down.
func (v View) staysStopped() bool {
	return v.Stopped == StoppedByOperator && !v.Updated && !v.neededAsLastServer()
}

// isOtherCluster reports whether the data directory has a different system identifier than the cluster. It
// returns false during a rewind or an in-place rebuild, when the identifier is not meaningful, and for data
// that a rebuild may replace.
func (v View) isOtherCluster() bool {
	if v.Server.Unused && v.State.Backend(v.Backend).Rebuilding() {
		return false
	}
	if b := v.State.Backend(v.Backend); v.Server.SystemID == v.State.Replaced && b != nil && b.Rebuild {
		// The data belongs to this cluster but predates a major upgrade, so the server may be rebuilt.
		return false
	}
	bothKnown := v.State.SystemID != 0 && v.Server.SystemID != 0 && !v.Files.Marker
	return bothKnown && v.Server.SystemID != v.State.SystemID
}

// SetNow sets v.Now. If more than usual has passed since the last call, this process was suspended and had no
// chance to contact the other members. SetNow then restarts the countdown to fencing a primary that has no
// majority (S7). Otherwise every such suspension would cause a failover.
func (v *View) SetNow(now time.Time, usual time.Duration) {
	if !v.Now.IsZero() && now.Sub(v.Now) > usual && now.After(v.QuorumUntil) {
		v.QuorumUntil = now
	}
	v.Now = now
}

// ControlUnreadable reports whether the server is stopped and its control file could not be read. Its last
// role, and whether it shut down cleanly, are unknown then.
func (s *Server) ControlUnreadable() bool {
	return s.State == cluster.ServerStopped && !s.Clean && s.SystemID == 0
}

// ControlUnreadable is like Server.ControlUnreadable, but returns false once a rewind or an in-place rebuild
// has begun (Files.Marker), because that replaces the data anyway.
func (v View) controlUnreadable() bool { return v.Server.ControlUnreadable() && !v.Files.Marker }

// FenceDue reports whether the local primary has to be fenced, that is, restarted as a standby. That is
// necessary once this member has been without a majority for so long that the others may have promoted
// another server (S7). Only the cluster's own primary is fenced, so that the data of an unrelated primary is
// never mistaken for a standby's.
func (v View) FenceDue() bool {
	// A server on a DRBD disk (Disk.Shared) is never fenced, because DRBD itself blocks writes that a
	// majority has not approved.
	if v.Disk.Shared {
		return false
	}
	majorityLost := v.Now.Sub(v.QuorumUntil) >= v.fenceAfter()
	return v.Server.State == cluster.ServerPrimary && v.IsPrimary() && majorityLost
}

// fenceAfter returns how long a primary may run without a majority. It adds StartWait if pgproxy has not
// reached a leader since it started, because the members may wait that long for a missing host before they vote.
func (v View) fenceAfter() time.Duration {
	if v.State.SystemID == 0 {
		return v.StartWait + v.FenceAfter
	}
	return v.FenceAfter
}

// IsPrimary reports whether this server is the cluster's primary according to the latest available
// information. That includes a candidate that has been promoted but is not yet recorded as the primary.
func (v View) IsPrimary() bool {
	if v.State.SystemID == 0 {
		return v.Server.Timeline == v.PrimaryOf
	}
	promoted := v.State.Operation.Promotes(v.Backend) && v.onNewerTimeline()
	recorded := v.Server.Timeline == v.State.Timeline && v.State.Primary+v.State.Former == v.Backend
	return promoted || recorded
}

// onNewerTimeline reports whether the server's timeline is newer than the recorded one.
func (v View) onNewerTimeline() bool { return v.Server.Timeline > v.State.Timeline }

// leftToOperator reports whether an operator must decide about the data of a primary, because it is on a newer timeline
// and is not marked for a rebuild (S6).
func (v View) leftToOperator(b *cluster.Backend) bool { return v.onNewerTimeline() && !b.Rebuild }

// ranAsPrimary reports whether the stopped server itself last ran as a primary. A backup has the control file of its source.
func (s Server) ranAsPrimary() bool { return s.WasPrimary && !s.Backup }
