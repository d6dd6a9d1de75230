package plan

import (
	"fmt"
	"math"
	"slices"
	"strings"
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

// StreamAfterRewindTimeout is how long a rewound standby may run without streaming, while there is a primary,
// before the agent rebuilds it.
const StreamAfterRewindTimeout = 2 * time.Minute

// Next returns the step that the agent should take next. It is level-triggered: once v shows the effect of a
// step, Next stops returning that step.
func Next(v View) Step {
	s := v.askLeader(v.guardSurplus(next(v)))
	s.For = v.purpose(s)
	t, ok := v.Tried[s.Action]
	if s.Action == ActionNone || !ok || t.For != s.For {
		return s
	}
	if t.barsRetry(v.Now) {
		return Step{Why: "waiting before the next attempt", Trouble: fmt.Sprintf("%s: %s", s.Action, t.Err)}
	}
	return s
}

// purpose returns a string that identifies step s together with the cluster's current primary and timeline.
// After a failure, a step with the same purpose has to wait for its retry, whereas a step with a new purpose
// runs immediately.
func (v View) purpose(s Step) string {
	p := fmt.Sprintf("%s from=%q operation=%d recovery=%d in-place=%t", s.Action, s.Source, s.Operation, s.Recovery, s.InPlace)
	if s.FromPrimary {
		p += " from-primary"
	}
	if s.Restart != 0 {
		p += fmt.Sprintf(" restart=%d", s.Restart)
	}
	if v.State != nil {
		p += fmt.Sprintf(" primary=%q timeline=%d", v.State.Primary, v.State.Timeline)
	}
	return p
}

func next(v View) Step {
	if v.State == nil {
		return wait("there is no cluster state yet")
	}
	b, fence := v.State.Backend(v.Backend), v.Managed && v.FenceDue()
	if v.State.Restore != nil && b != nil {
		return nextInRestore(v, b)
	}
	if s, ok := nextInUpgrade(v, b); ok {
		return s
	}
	switch {
	case b == nil && !fence:
		return wait("%s is not a backend of the cluster", v.Backend)
	case v.Disk.Shared && !v.Disk.Usable:
		return nextWithoutDisk(v)
	case v.Stopped == StoppedFilled && !b.Rebuilding():
		return refuse("the data directory was filled outside pgproxy: start the server when the files are complete, or rebuild it with pgproxy recover %s", v.Backend)
	case v.isOtherCluster() && v.Server.Unused && v.State.LastPrimary() == v.Backend:
		return refuse("the primary's data was replaced by an unused cluster: keep the server stopped until a standby is promoted, and then run pgproxy recover %s", v.Backend)
	case v.isOtherCluster() && v.Server.Unused:
		return refuse("the server holds an unused cluster, as after a new installation: replace it with pgproxy recover %s", v.Backend)
	case v.isOtherCluster():
		return refuse("the server has system identifier %d, but the cluster has %d, so pgproxy does not manage it; if this is the result of a major upgrade, run pgproxy adopt %s", v.Server.SystemID, v.State.SystemID, v.Backend)
	case b != nil && b.Status == cluster.StatusDetached:
		return nextDetached(v, b)
	case fence:
		return Step{Action: ActionFence, Why: fmt.Sprintf("this member has had no majority for %v", v.fenceAfter())}
	case v.startsLinked(b):
		return Step{Action: ActionStartStandby, Why: "the linked data may be the only copy while the primary is down"}
	case b.Recovery != nil && !v.Files.satisfy(b.Recovery) && v.State.Operation == nil:
		return nextRecovery(v, b)
	case !v.Managed && v.settled() && v.Files.hasLeftovers():
		return Step{Action: ActionCleanUp, Why: "the rebuilt server is streaming"}
	case !v.Managed:
		return wait("failover.mode is not managed")
	case v.State.Operation != nil:
		return nextInOperation(v, b)
	case v.State.LastPrimary() == v.Backend:
		return nextAsPrimary(v, b)
	case v.State.Primary != "":
		return nextAsStandby(v, b)
	}
	return nextWithoutPrimary(v, b)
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

// nextDetached returns the step for a backend that an operator has detached. The agent leaves the server
// alone, even if the operator has promoted it. The one exception is a replaced primary that runs again, which
// is stopped so that there are not two primaries.
func nextDetached(v View, b *cluster.Backend) Step {
	ownTerm := func(t cluster.PrimaryTerm) bool { return t.Timeline == v.Server.Timeline && t.Backend == v.Backend }
	replaced := v.Server.Timeline < v.State.Timeline && slices.ContainsFunc(v.State.PrimaryTerms, ownTerm)
	if v.Managed && v.Server.State == cluster.ServerPrimary && replaced {
		return nextFalsePrimary(v, b)
	}
	return wait("detached by an operator")
}

// nextRecovery returns the step for a backend whose rebuild has been requested. If the old server runs as a
// standby, it keeps running until the base backup replaces it.
func nextRecovery(v View, b *cluster.Backend) Step {
	oldDataUsable := v.Server.State == cluster.ServerStandby && !b.Rebuild && v.canFollow()
	switch {
	case v.Server.State == cluster.ServerPrimary:
		return Step{Action: ActionStopHard, Source: v.State.Primary, Why: "the server needs a rebuild but is running as a primary"}
	case v.State.Primary == "":
		return wait("the rebuild is waiting for a primary")
	case v.Managed && oldDataUsable && v.Server.Follows != v.State.Primary:
		follow := Step{Action: ActionFollow, Source: v.State.Primary, Why: "the old data may be needed until the base backup is complete"}
		if t, tried := v.Tried[ActionFollow]; !tried || t.For != v.purpose(follow) || !t.barsRetry(v.Now) {
			return follow
		}
	}
	return Step{
		Action: ActionRebuild, Source: v.State.Primary, Recovery: b.Recovery.ID,
		InPlace: b.Recovery.InPlace || v.Files.InPlace, FromPrimary: b.Recovery.FromPrimary, Why: "a rebuild was requested",
	}
}

// nextAsPrimary returns the step for the server that the cluster state names as the primary, or as the last
// primary while there is none. No failover or switchover is in progress.
func nextAsPrimary(v View, b *cluster.Backend) Step {
	if v.LostWAL || v.State.RestoredPrimary() != nil {
		return nextRestored(v)
	}
	switch v.Server.State {
	case cluster.ServerPrimary:
		if v.Files.needCleanUp() {
			return Step{Action: ActionCleanUp, Why: "the server is the primary"}
		}
		return wait("the server is the primary")
	case cluster.ServerStandby:
		switch {
		case v.Files.Fenced && !v.Now.Before(v.QuorumUntil):
			return wait("the server was fenced, and there is no majority yet")
		case v.Files.Fenced:
			return Step{Action: ActionRestartPrimary, Why: "the majority is back, and the server is still the cluster's primary"}
		}
		return refuse("the server should be the primary but is running as a standby")
	case cluster.ServerStopped:
		return nextStoppedPrimary(v, b)
	case cluster.ServerMissing:
		return refuse("the server should be the primary, but its data directory is missing")
	case cluster.ServerHung:
		return refuse("the server does not respond")
	case cluster.ServerUnknown, cluster.ServerStarting, cluster.ServerBusy:
	}
	if v.Server.Stopping {
		if v.Now.Sub(v.StoppingSince) >= v.RestartWait {
			return Step{Action: ActionEndSenders, Why: "the shutdown is waiting for a receiver that does not read the remaining WAL"}
		}
		return wait("the server is shutting down")
	}
	return wait("the server is starting")
}

// nextStoppedPrimary returns the step for a primary that is not running. After a crash, if failover is on and
// another server could be promoted, the agent gives the leader RestartWait to begin a failover.
func nextStoppedPrimary(v View, b *cluster.Backend) Step {
	start := Step{Action: ActionStartPrimary}
	switch {
	case v.Files.Marker || b.Rebuild:
		return refuse("the server should be the primary, but cannot be started without a rebuild")
	case v.controlUnreadable():
		return refuse("the server should be the primary, but its control file cannot be read")
	case v.Files.Fenced && v.Now.Before(v.QuorumUntil):
		start.Why = "the server was fenced, the majority is back, and the server is still the cluster's primary"
	case v.Stopped == StoppedBeforeAgent:
		start.Why = "the server is the cluster's primary"
	case v.staysStopped():
		return wait("an operator has shut the server down")
	case v.Stopped == StoppedByOperator:
		start.Why = "the server was shut down, but PostgreSQL was updated or no other server is running"
	case v.State.FailoverOff:
		start.Why = "the server has crashed, and failover is off"
	case v.awaitsMove():
		return wait("it has crashed twice within a minute; the other host takes over")
	case !v.replaceable():
		start.Why = "the server has crashed, and no standby can be promoted"
	case v.Now.Sub(v.DownSince) >= v.RestartWait:
		start.Why = fmt.Sprintf("the server has crashed, and no failover has begun within %v", v.RestartWait)
	default:
		return wait("the server has crashed; waiting for the leader to begin a failover")
	}
	return start
}

// untried returns the value of cluster.Local.Untried. It does not need the cluster state, which the member may not have yet.
func (v View) untried() bool {
	mayStart := v.Server.State == cluster.ServerUnknown || v.Server.State == cluster.ServerStopped && !v.controlUnreadable()
	if v.State != nil && v.State.Backend(v.Backend) != nil && v.isOtherCluster() {
		return false
	}
	return v.Stopped == StoppedBeforeAgent && mayStart && !v.Files.Marker && v.Tried[ActionStartPrimary].Count == 0
}

// replaceable reports whether the cluster state has another server that could be promoted.
func (v View) replaceable() bool {
	for i := range v.State.Backends {
		b := &v.State.Backends[i]
		promotable := b.InUseAsStandby() && !b.Rebuild && b.Preference.Promotable()
		if b.Name != v.Backend && promotable {
			return true
		}
	}
	return false
}

// nextAsStandby returns the step for a server that should be a standby of the cluster's primary.
func nextAsStandby(v View, b *cluster.Backend) Step {
	switch v.Server.State {
	case cluster.ServerPrimary:
		return nextFalsePrimary(v, b)
	case cluster.ServerStandby:
		return nextRunningStandby(v, b)
	case cluster.ServerStopped:
		s := nextStoppedStandby(v, b)
		if s.Action == ActionNone && v.startsAsPrimary(b) {
			// The server is already stopped, so this step only creates standby.signal. Leaving Source empty
			// makes it distinct from the step that stops a running primary, so that the retry delay after a
			// failure here does not hold up such a stop.
			return Step{Action: ActionStopHard, Why: "the server is a replaced primary and must start as a standby"}
		}
		return s
	case cluster.ServerMissing:
		if v.Files.Marker {
			return rebuildStep(v, "an in-place rebuild was interrupted")
		}
		if v.Files.Moving {
			return rebuildStep(v, "the base backup has not been moved into place")
		}
		if old := v.State.OldVersion(); old != nil && b.Rebuild && old.Standby != v.Backend {
			return refuse("the server will be rebuilt after %s, which restores failover after the upgrade", old.Standby)
		}
		return refuse("the data directory is missing: rebuild the server with pgproxy recover %s", v.Backend)
	case cluster.ServerHung:
		return refuse("the server does not respond")
	case cluster.ServerStarting:
		if v.Files.Marker && v.Server.LogGone {
			return rebuildStep(v, "the server was rewound, but neither "+v.State.Primary+" nor the archive has the WAL that it needs")
		}
		// Stop the server, because only the control file of a stopped server shows whether it can follow the
		// primary or needs a rewind.
		if v.Server.NoHotStandby && v.Server.Follows != v.State.Primary {
			return Step{Action: ActionStopHard, Source: v.State.Primary, Why: "the standby has hot_standby = off and must be restarted to follow " + v.State.Primary}
		}
	case cluster.ServerUnknown, cluster.ServerBusy:
	}
	return wait("the server is starting")
}

// nextFalsePrimary returns the step for a server that runs as a primary although the cluster state does not
// name it as the primary. The server is stopped, so that it can return as a standby (S6). If it is on a newer
// timeline and not marked for a rebuild, an operator has to decide.
func nextFalsePrimary(v View, b *cluster.Backend) Step {
	if v.leftToOperator(b) {
		return refuse("the server is a primary on timeline %d, which is newer than the cluster's timeline %d: an operator must decide which data to keep", v.Server.Timeline, v.State.Timeline)
	}
	return Step{Action: ActionStopHard, Source: v.State.Primary, Why: "the server is running as a primary, but the cluster's primary is " + nameOrNone(v.State.Primary)}
}

// startsAsPrimary reports whether this stopped, replaced server would become a second primary if its host
// started it. It returns false for a server on a newer timeline, which is left to the operator unless it is
// marked for a rebuild.
func (v View) startsAsPrimary(b *cluster.Backend) bool {
	prevented := v.Server.StandbySignal || v.Files.Marker
	return v.Server.ranAsPrimary() && !prevented && !v.leftToOperator(b)
}

func nameOrNone(name string) string {
	if name == "" {
		return "not set"
	}
	return name
}

// nextStoppedStandby returns the step for a stopped server that should be a standby. If its WAL has diverged
// from the primary's, the server is rewound or rebuilt first.
func nextStoppedStandby(v View, b *cluster.Backend) Step {
	// A server that last ran as a primary on a newer timeline was promoted by hand. Any rewind or rebuild
	// must have finished before that, even if its marker file still exists.
	promoted := v.Server.ranAsPrimary() && v.leftToOperator(b)
	beyondKnownFork := v.Server.Timeline < v.State.Timeline && len(v.history()) > 0 && !v.canFollow()
	switch {
	case v.Files.Marker && !v.Files.Rewound && !promoted:
		return rebuildStep(v, "a rewind or an in-place rebuild was interrupted")
	case b.Rebuild && b.Recovery == nil:
		return wait("the server needs a rebuild")
	case v.staysStopped():
		return wait("an operator has shut the server down")
	case v.onNewerTimeline() && b.Recovery == nil:
		return refuse("the server's data is on timeline %d, which is newer than the cluster's timeline %d: an operator must decide which data to keep", v.Server.Timeline, v.State.Timeline)
	case v.Server.Backup && beyondKnownFork:
		return rebuildStep(v, "the source server failed before this server was started: "+v.describeDivergence())
	case v.Server.Backup:
		return Step{Action: ActionStartStandby, Source: v.State.Primary, Why: "the data directory is a new base backup or was just rewound"}
	case v.controlUnreadable():
		return refuse("the control file cannot be read: rebuild the server with pgproxy recover %s", v.Backend)
	case v.divergedTimeline():
		return rebuildStep(v, fmt.Sprintf("the server's timeline %d differs from the cluster's timeline of the same number, which pg_rewind cannot detect", v.Server.Timeline))
	case v.endsBeforeFork():
		return rebuildStep(v, "the server has lost WAL that it wrote as a primary, which pg_rewind cannot repair")
	case v.Server.WasPrimary && !v.Server.Clean:
		return rewindStep(v, "the server crashed while it was a primary")
	case !v.canFollow():
		return rewindStep(v, v.describeDivergence())
	}
	return Step{Action: ActionStartStandby, Source: v.State.Primary, Why: "the server is a standby of " + v.State.Primary}
}

// nextRunningStandby returns the step for a server that runs as a standby.
func nextRunningStandby(v View, b *cluster.Backend) Step {
	s := v.Server
	switch {
	case b.Rebuild && b.Recovery == nil:
		return wait("the server needs a rebuild")
	case v.onNewerTimeline():
		return refuse("the server is a standby on timeline %d, which is newer than the cluster's timeline %d: an operator must decide which data to keep", s.Timeline, v.State.Timeline)
	case v.divergedTimeline():
		return rebuildStep(v, fmt.Sprintf("the server's timeline %d differs from the cluster's timeline of the same number, which pg_rewind cannot detect", s.Timeline))
	case !v.canFollow() && !v.mayEndInPartialRecord():
		return rewindStep(v, v.describeDivergence())
	case v.replayedBeyondFork():
		return rewindStep(v, fmt.Sprintf("the restored server has replayed timeline %d beyond the cluster's fork", s.ReplayTimeline))
	case v.State.Restarting(v.Backend) && v.State.Restart.Request != v.Restart.Request && v.State.Operation == nil:
		return Step{Action: ActionRestartStandby, Source: v.State.Primary, Restart: v.State.Restart.Request, Why: "a restart was requested"}
	case s.Insufficient != "" && v.State.Operation == nil:
		return Step{Action: ActionRestartStandby, Source: v.State.Primary, Why: "WAL replay is paused: " + s.Insufficient}
	case s.Follows != v.State.Primary:
		return Step{Action: ActionFollow, Source: v.State.Primary, Why: v.State.Primary + " is the primary"}
	case v.settled() && v.Files.needCleanUp():
		return Step{Action: ActionCleanUp, Why: "the server is streaming"}
	case s.Streaming:
		return wait("the server is streaming from %s", v.State.Primary)
	case s.LogGone && !v.Files.Replay.Pending(): // A restored server gives the archive ReplayStallTimeout.
		return rebuildStep(v, v.State.Primary+" no longer has the WAL that this server needs")
	case v.Files.Marker && !v.NotStreamingSince.IsZero() && v.Now.Sub(v.NotStreamingSince) >= StreamAfterRewindTimeout:
		return rebuildStep(v, fmt.Sprintf("the server was rewound and has not streamed for %v", StreamAfterRewindTimeout))
	}
	return wait("the server is not streaming from %s yet", v.State.Primary)
}

// divergedTimeline reports whether this server's timeline has the same number as a timeline of the cluster
// but different WAL. That happens if two servers were primaries on that timeline, or if the two timelines
// forked at different positions. pg_rewind cannot detect this, so the server needs a rebuild (S6).
func (v View) divergedTimeline() bool {
	s := v.Server
	if s.WasPrimary && v.State.WasSplitBrain(s.Timeline, v.Backend) {
		return true
	}
	if s.Timeline != v.State.Timeline {
		return false
	}
	wasSecondPrimary := s.State == cluster.ServerStopped && s.WasPrimary
	return wasSecondPrimary || v.State.Differs(s.History)
}

// endsBeforeFork reports whether a former primary lacks WAL that its successor has received from it, as on a restored
// disk. Its crash recovery, or any run since, writes other records at those positions, and pg_rewind misses them.
func (v View) endsBeforeFork() bool {
	left, ok := cluster.LeftAt(v.history(), v.Server.Timeline)
	return ok && v.Server.WALLimit > 0 && v.Server.WALLimit < left
}

// canFollow reports whether the cluster's timeline continues this server's WAL, so that no rewind is needed.
//
// If the history of the cluster's timeline is unknown, a former primary is assumed to have diverged, because
// an unnecessary rewind changes nothing. A standby is assumed not to have diverged; it receives the history
// when it connects.
func (v View) canFollow() bool {
	state := *v.State
	state.History = v.history()
	if len(state.History) == 0 && v.Server.Timeline < state.Timeline {
		return !v.Server.WasPrimary
	}
	return state.Continues(v.Server.Timeline, v.Server.End, v.Server.History)
}

// mayEndInPartialRecord reports whether a running standby's WAL beyond the fork may be only the beginning of a record, which
// the new primary has received too. WAL is cut inside a record only at the end of a page. Such a standby can follow
// without a rewind, unless its replay passes the fork.
func (v View) mayEndInPartialRecord() bool {
	const page = 8192
	s := &v.Server
	aligned := s.End%page == 0
	s.End = s.Replayed // v is a copy
	replayShowsEnd := s.Replayed != 0 && !s.Delayed
	return aligned && replayShowsEnd && v.canFollow()
}

// history returns the history of the cluster's current timeline, or nil if it is unknown.
func (v View) history() []cluster.Fork {
	if len(v.State.History) == 0 && v.Server.RecordedTimeline == v.State.Timeline {
		return v.Server.Recorded
	}
	return v.State.History
}

// describeDivergence describes for the operator how this server's WAL differs from the cluster's timeline.
func (v View) describeDivergence() string {
	if left, ok := cluster.LeftAt(v.history(), v.Server.Timeline); ok && v.Server.End > left {
		return fmt.Sprintf("the cluster forked from timeline %d at %v, but this server's WAL ends at %v: %d bytes are discarded",
			v.Server.Timeline, left, v.Server.End, uint64(v.Server.End-left))
	}
	return fmt.Sprintf("the server's timeline %d is not in the history of timeline %d", v.Server.Timeline, v.State.Timeline)
}

// rewindMissesFork reports whether pg_rewind would pick too late a fork position, and so leave some of this
// server's changes in place. pg_rewind assumes that two servers diverge where their last common timeline
// ends. But a later entry of the primary's history can end at an earlier WAL position, and that is then the
// real fork (see cluster.LeftAt).
func (v View) rewindMissesFork() bool {
	source, own := v.history(), append(slices.Clone(v.Server.History), cluster.Fork{Timeline: v.Server.Timeline, End: math.MaxUint64})
	sameStart := func(i int) bool { return i == 0 || source[i-1].End == own[i-1].End }
	common := 0
	for common < min(len(source), len(own)) && source[common].Timeline == own[common].Timeline && sameStart(common) {
		common++
	}
	if common == 0 {
		return false
	}
	end := min(source[common-1].End, own[common-1].End)
	return slices.ContainsFunc(source[common:], func(f cluster.Fork) bool { return f.End < end })
}

// rewindStep returns a rewind step, or a rebuild step if a rewind cannot work or has already failed.
func rewindStep(v View, why string) Step {
	s := Step{Action: ActionRewind, Source: v.State.Primary, Why: why}
	if v.Files.Marker {
		return rebuildStep(v, why+"; an earlier rewind did not finish")
	}
	if v.rewindMissesFork() {
		return rebuildStep(v, why+"; pg_rewind would assume a later fork position and miss changes")
	}
	if !v.Server.Rewindable {
		return rebuildStep(v, why+"; a rewind needs data checksums or wal_log_hints, and both are off")
	}
	if t, ok := v.Tried[ActionRewind]; ok && t.Final && t.For == v.purpose(s) {
		return rebuildStep(v, why+"; the rewind failed: "+t.Err)
	}
	return s
}

// rebuildStep returns a rebuild step for a server that cannot rejoin in any other way, whether or not an
// operator has requested the rebuild.
func rebuildStep(v View, why string) Step {
	s := Step{Action: ActionRebuild, Source: v.State.Primary, InPlace: v.Files.InPlace, Why: why}
	if b := v.State.Backend(v.Backend); b.Recovery != nil {
		s.Recovery, s.FromPrimary = b.Recovery.ID, b.Recovery.FromPrimary
	}
	return s
}

// nextWithoutPrimary returns the step for the time when there is no primary and no promotion is in progress.
// A running server is left alone. A stopped standby is normally started, so that its WAL position can be
// queried.
func nextWithoutPrimary(v View, b *cluster.Backend) Step {
	switch {
	case v.Server.State != cluster.ServerStopped:
		return wait("there is no primary")
	case v.State.SystemID == 0:
		return refuse("the server is not running, and the cluster has never had a primary: start the PostgreSQL servers")
	case v.Files.Marker || b.Rebuild:
		return wait("the server will be rebuilt when there is a primary")
	case v.staysStopped():
		return wait("an operator has shut the server down")
	case v.controlUnreadable():
		return refuse("the control file cannot be read")
	case v.Server.WasPrimary:
		return wait("the server is a former primary and rejoins when there is a new primary")
	}
	return Step{Action: ActionStartStandby, Why: "the server is a standby"}
}

func wait(format string, args ...any) Step { return Step{Why: fmt.Sprintf(format, args...)} }

func refuse(format string, args ...any) Step {
	s := wait(format, args...)
	s.Trouble = s.Why
	return s
}

// String formats the step as one line, for the pgproxy log and for test scripts.
func (s Step) String() string {
	var b strings.Builder
	b.WriteString(s.Action.String())
	if s.Source != "" {
		b.WriteString(" from " + s.Source)
	}
	if s.InPlace {
		b.WriteString(" in place")
	}
	if s.FromPrimary {
		b.WriteString(" with pg_basebackup")
	}
	if s.Operation != 0 {
		fmt.Fprintf(&b, " for operation %d", s.Operation)
	}
	if s.Recovery != 0 {
		fmt.Fprintf(&b, " for recovery %d", s.Recovery)
	}
	if s.Why != "" {
		b.WriteString(": " + s.Why)
	}
	return b.String()
}
