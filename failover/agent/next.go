package agent

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Server is what one look saw of the local server. LSNs are of Timeline.
type Server struct {
	State    cluster.ServerState
	SystemID uint64
	Timeline uint32
	End      cluster.LSN // as cluster.Local has it
	History  []cluster.Fork
	// Recorded is the history of RecordedTimeline, which the State recorded at the look, where this server
	// has it: for a State without one. By now the State may record a newer timeline.
	Recorded         []cluster.Fork
	RecordedTimeline uint32

	// Of a server that does not run, from its control file. Clean: it was shut down.
	// Backup: it is a copy that was never started, and was no primary although its
	// control file, which is the source's, may say so.
	Clean, WasPrimary, Backup bool

	Stopping      bool // it is being shut down
	StandbySignal bool // the file is there
	Rewindable    bool // data checksums or wal_log_hints: pg_rewind can work with it

	// Of a standby. Follows is the backend that its primary_conninfo names just as
	// this agent would write it, "" when that is empty, Elsewhere when it is another.
	Follows          string
	Receiver         bool // it has a walreceiver
	ReceiverMayStart bool // Follows became "" so lately that a walreceiver may yet start by the earlier setting
	Streaming        bool
	Replays          bool // it has not read all log that it had when it started: End will grow
	LogGone          bool // the server that it follows has removed the log that it needs next
	// Insufficient says which of its settings keep it from replaying more log: its primary has more; "" none.
	Insufficient string

	// NoHotStandby is set for a standby that runs with hot_standby = off. It refuses all logins, so its State is ServerStarting, and
	// Follows is read from its files.
	NoHotStandby bool
	Restores     bool // as in cluster.Local
	// Streamed is how far the WAL receiver has got, or 0 if the server does not stream.
	Streamed cluster.LSN

	DiskSlow bool
	Delayed  bool // recovery_min_apply_delay is set
}

// Elsewhere is the Follows of a standby whose primary_conninfo is not from here.
const Elsewhere = "?"

// Files is what the agent itself has written down, on disk: it survives both.
type Files struct {
	Marker  bool   // a rewind, or a copy in place, was begun: only a rebuild makes it a server again, unless it is Rewound
	InPlace bool   // Marker is that of a copy in place
	Rewound bool   // the rewind has come to its end, and the server was not started since
	Fenced  bool   // the primary was restarted as a standby because the quorum was lost
	Left    bool   // there is something to remove when the server streams
	Moving  bool   // a copy is whole, and not all of it is in its place
	Rebuilt uint64 // the Recovery that the present data directory was made for
}

// Attempt is a step that was tried and has failed.
type Attempt struct {
	For   string // what the step was for: another State makes it another step
	Err   string
	Count int
	Final bool // no use in trying again for that
	Again time.Time
}

// View is all that Next looks at.
type View struct {
	Now     time.Time
	Backend string         // the name of the local server
	State   *cluster.State // as this member has applied it; nil: none yet
	Server  Server
	Files   Files
	Tried   map[Action]Attempt // the last failed attempt of each

	StoppingSince time.Time // that it has been shutting down; zero: it is not
	Stopped       StopCause
	Updated       bool      // its programs are others than when it was stopped, and no package manager is at work
	DownSince     time.Time // zero: it runs, or nobody could read how it has ended

	CrashedAgain bool // the server is down after its second crash within cluster.CrashWindow

	PrimaryOf uint32 // the timeline of which this server was last known to be the primary; 0: it was none

	NotStreamingSince time.Time // of a standby; zero: it streams
	QuorumUntil       time.Time // as Deps.QuorumUntil says, but not before the agent began

	Disk        DiskView
	Managed     bool // failover.mode is managed
	FenceAfter  time.Duration
	StartWait   time.Duration
	RestartWait time.Duration
}

// StopCause is why the server does not run, as far as the agent has seen it.
type StopCause uint8

// The causes.
const (
	StoppedUnknown     StopCause = iota // it runs, has crashed, or the agent has stopped it
	StoppedBeforeAgent                  // it has not been seen running since the agent began
	StoppedByOperator                   // it was seen running, and then somebody else shut it down cleanly
	StoppedFilled                       // somebody else has put its files there since, and has not started it
)

// last reports whether no other server runs, and none is about to: whoever has stopped this one, the cluster needs it. An update of
// PostgreSQL may stop one after the other, and start none.
func (v View) neededAsLastServer() bool {
	for i := range v.State.Backends {
		if b := &v.State.Backends[i]; b.Name != v.Backend && b.Status == cluster.StatusUp {
			return false
		}
	}
	return v.State.Paused == nil && v.State.Operation == nil && !v.DownSince.IsZero() && v.Now.Sub(v.DownSince) >= v.RestartWait
}

// respected reports whether the server stays down because its operator has shut it down.
func (v View) staysStopped() bool {
	return v.Stopped == StoppedByOperator && !v.Updated && !v.neededAsLastServer()
}

// idleWait is for how long a standby that was rewound may run without streaming
// while there is a primary, before it is rebuilt.
const streamAfterRewindTimeout = 2 * time.Minute

// Next returns what the agent does next. It is level-triggered: while what was
// done shows in View, the same step does not come again.
func Next(v View) Step {
	s := next(v)
	s.For = v.purpose(s)
	t, ok := v.Tried[s.Action]
	if s.Action == ActionNone || !ok || t.For != s.For {
		return s
	}
	if t.Final || v.Now.Before(t.Again) {
		return Step{Why: "waits before the next attempt", Trouble: fmt.Sprintf("%s: %s", s.Action, t.Err)}
	}
	return s
}

// purpose says what a step is for. A failed one is not repeated at once for the
// same purpose.
func (v View) purpose(s Step) string {
	p := fmt.Sprintf("%s from=%q operation=%d recovery=%d in-place=%t", s.Action, s.Source, s.Operation, s.Recovery, s.InPlace)
	if v.State != nil {
		p += fmt.Sprintf(" primary=%q timeline=%d", v.State.Primary, v.State.Timeline)
	}
	return p
}

func next(v View) Step {
	if v.State == nil {
		return wait("there is no cluster state yet")
	}
	b, fence := v.State.Backend(v.Backend), v.Managed && v.fenceDue()
	switch {
	case b == nil && !fence:
		return wait("%s is not a backend of the cluster", v.Backend)
	case v.Disk.Shared && !v.Disk.Usable:
		return nextWithoutDisk(v)
	case v.Stopped == StoppedFilled && (b == nil || b.Recovery == nil):
		return refuse("somebody has put files into its data directory: start it when they are whole, or pgproxy recover %s copies the primary", v.Backend)
	case v.isOtherCluster():
		return refuse("its system identifier is %d, the cluster's is %d: it is never touched. Is it the cluster's after a major upgrade, pgproxy adopt %s says so", v.Server.SystemID, v.State.SystemID, v.Backend)
	case b != nil && b.Status == cluster.StatusDetached:
		return nextDetached(v, b)
	case fence:
		return Step{Action: ActionFence, Why: fmt.Sprintf("no quorum for %v", v.fenceAfter())}
	case b.Recovery != nil && v.Files.Rebuilt != b.Recovery.ID && v.State.Operation == nil:
		return nextRecovery(v, b)
	case !v.Managed && v.Server.Streaming && (v.Files.Marker || v.Files.Left):
		return Step{Action: ActionCleanUp, Why: "it was rebuilt and streams"}
	case !v.Managed:
		return wait("failover.mode is not managed")
	case v.State.Operation != nil:
		return nextInOperation(v, b)
	case v.State.Primary == v.Backend, v.State.Primary == "" && v.State.Former == v.Backend:
		return nextAsPrimary(v, b)
	case v.State.Primary != "":
		return nextAsStandby(v, b)
	}
	return nextWithoutPrimary(v, b)
}

// foreign: another cluster's data. A directory that is being made anew has no
// identity yet.
func (v View) isOtherCluster() bool {
	if b := v.State.Backend(v.Backend); v.Server.SystemID == v.State.Replaced && b != nil && b.Rebuild {
		return false // of before a major upgrade
	}
	return v.State.SystemID != 0 && v.Server.SystemID != 0 && v.Server.SystemID != v.State.SystemID && !v.Files.Marker
}

// wakeAt sets Now. If it was set longer ago than usual, the process was paused and could not ask for a lease. Then it
// gets FenceAfter to do so, or each pause would cost a failover (S7).
func (v *View) setNow(now time.Time, usual time.Duration) {
	if !v.Now.IsZero() && now.Sub(v.Now) > usual && now.After(v.QuorumUntil) {
		v.QuorumUntil = now
	}
	v.Now = now
}

// unread reports that nobody knows how a server has ended that does not run, nor what it was: its control file was not read.
func (s *Server) controlUnreadable() bool {
	return s.State == cluster.ServerStopped && !s.Clean && s.SystemID == 0
}

// unread is Server.unread where it matters: a copy that was not finished is made again.
func (v View) controlUnreadable() bool { return v.Server.controlUnreadable() && !v.Files.Marker }

// fenceDue: this member has been without the quorum for so long that others may
// have another primary (S7). Only the cluster's own is fenced: what another holds is
// not to be taken for a standby's data.
func (v View) fenceDue() bool {
	// Where another host has the disk, too, DRBD stops what a majority does not know of.
	return !v.Disk.Shared && v.Server.State == cluster.ServerPrimary && v.isPrimary() && v.Now.Sub(v.QuorumUntil) >= v.fenceAfter()
}

// fenceAfter is longer while no leader was met since pgproxy began: the other hosts may be starting, too.
func (v View) fenceAfter() time.Duration {
	if v.State.SystemID == 0 {
		return max(v.FenceAfter, v.StartWait)
	}
	return v.FenceAfter
}

// isPrimary reports whether this server was the cluster's primary when that was last known: the recorded one, or one that was
// promoted and is not recorded yet.
func (v View) isPrimary() bool {
	if v.State.SystemID == 0 {
		return v.Server.Timeline == v.PrimaryOf
	}
	o := v.State.Operation
	promoted := o != nil && o.Phase == cluster.PhasePromote && o.Candidate == v.Backend && v.Server.Timeline > v.State.Timeline
	return promoted || v.Server.Timeline == v.State.Timeline && v.State.Primary+v.State.Former == v.Backend
}

// detached: an operator has it. One that was replaced must not be a second primary all the same; one that he has promoted is his.
func nextDetached(v View, b *cluster.Backend) Step {
	term := cluster.PrimaryTerm{Timeline: v.Server.Timeline, Backend: v.Backend}
	if v.Managed && v.Server.State == cluster.ServerPrimary && v.Server.Timeline < v.State.Timeline && slices.Contains(v.State.PrimaryTerms, term) {
		return nextFalsePrimary(v, b)
	}
	return wait("detached by an operator")
}

// recovery makes a copy of the primary. An old server that runs as a standby goes
// on until the copy takes its place.
func nextRecovery(v View, b *cluster.Backend) Step {
	switch {
	case v.Server.State == cluster.ServerPrimary:
		return Step{Action: ActionStopHard, Source: v.State.Primary, Why: "it is to be rebuilt and runs as a primary"}
	case v.State.Primary == "":
		return wait("the recovery waits for a primary to copy")
	case v.Server.State == cluster.ServerStandby && v.Managed && !b.Rebuild && v.Server.Follows != v.State.Primary && v.canFollow():
		follow := Step{Action: ActionFollow, Source: v.State.Primary, Why: "its data may be needed until the copy is there"}
		if t, tried := v.Tried[ActionFollow]; !tried || t.For != v.purpose(follow) || !t.Final && !v.Now.Before(t.Again) {
			return follow
		}
	}
	return Step{
		Action: ActionRebuild, Source: v.State.Primary, Recovery: b.Recovery.ID,
		InPlace: b.Recovery.InPlace || v.Files.InPlace, Why: "by order of an operator",
	}
}

// asPrimary: this server is the recorded primary, or the last one, and nobody is
// about to take its place.
func nextAsPrimary(v View, b *cluster.Backend) Step {
	switch v.Server.State {
	case cluster.ServerPrimary:
		if v.Files.Marker || v.Files.Left || v.Files.Fenced {
			return Step{Action: ActionCleanUp, Why: "it is the primary"}
		}
		return wait("it is the primary")
	case cluster.ServerStandby:
		switch {
		case v.Files.Fenced && !v.Now.Before(v.QuorumUntil):
			return wait("it was fenced and there is no quorum yet")
		case v.Files.Fenced:
			return Step{Action: ActionRestartPrimary, Why: "the quorum is back and it is still the recorded primary"}
		}
		return refuse("it is the recorded primary and runs as a standby")
	case cluster.ServerStopped:
		return nextStoppedPrimary(v, b)
	case cluster.ServerMissing:
		return refuse("it is the recorded primary and its data directory is gone")
	case cluster.ServerHung:
		return refuse("it does not answer")
	case cluster.ServerUnknown, cluster.ServerStarting, cluster.ServerBusy:
	}
	if v.Server.Stopping {
		if v.Now.Sub(v.StoppingSince) >= v.RestartWait {
			return Step{Action: ActionEndSenders, Why: "its shutdown waits for somebody to receive the rest of its log"}
		}
		return wait("it is shutting down")
	}
	return wait("it is starting")
}

// stoppedPrimary: after a crash the leader decides, as long as another server may take
// its place.
func nextStoppedPrimary(v View, b *cluster.Backend) Step {
	start := Step{Action: ActionStartPrimary}
	switch {
	case v.Files.Marker || b.Rebuild:
		return refuse("it is the recorded primary and can only be rebuilt")
	case v.controlUnreadable():
		return refuse("it is the recorded primary and its control file cannot be read")
	case v.Files.Fenced && v.Now.Before(v.QuorumUntil):
		start.Why = "it was fenced, the quorum is back and it is still the recorded primary"
	case v.Stopped == StoppedBeforeAgent:
		start.Why = "it is the recorded primary"
	case v.staysStopped():
		return wait("it was shut down by its operator")
	case v.Stopped == StoppedByOperator:
		start.Why = "it was shut down, and no other server runs"
	case v.State.FailoverOff:
		start.Why = "it has crashed and failover is off"
	case v.awaitsMove():
		return wait("%s; the other host takes over", cluster.CrashedTwice)
	case !v.replaceable():
		start.Why = "it has crashed and no other server can take its place"
	case v.Now.Sub(v.DownSince) >= v.RestartWait:
		start.Why = fmt.Sprintf("it has crashed and no failover has begun within %v", v.RestartWait)
	default:
		return wait("it has crashed; a failover is the leader's to begin")
	}
	return start
}

// replaceable reports whether the State has another server that could be promoted.
func (v View) replaceable() bool {
	for i := range v.State.Backends {
		b := &v.State.Backends[i]
		if b.Name != v.Backend && b.Status == cluster.StatusUp && b.Role == cluster.RoleStandby && !b.Rebuild {
			return true
		}
	}
	return false
}

// asStandby: another server is the recorded primary and this one follows it.
func nextAsStandby(v View, b *cluster.Backend) Step {
	switch v.Server.State {
	case cluster.ServerPrimary:
		return nextFalsePrimary(v, b)
	case cluster.ServerStandby:
		return nextRunningStandby(v, b)
	case cluster.ServerStopped:
		s := nextStoppedStandby(v, b)
		if s.Action == ActionNone && v.startsAsPrimary(b) {
			// Without Source, it has another purpose than to stop one that runs: that does not wait if this has failed.
			return Step{Action: ActionStopHard, Why: "it was a primary, and is to come up as a standby"}
		}
		return s
	case cluster.ServerMissing:
		if v.Files.Marker {
			return rebuildStep(v, "a copy in place was not finished")
		}
		if v.Files.Moving {
			return rebuildStep(v, "its copy has not come to its place")
		}
		return refuse("its data directory is gone: pgproxy recover %s makes it anew", v.Backend)
	case cluster.ServerHung:
		return refuse("it does not answer")
	case cluster.ServerStarting:
		if v.Files.Marker && v.Server.LogGone {
			return rebuildStep(v, "it was rewound, and neither "+v.State.Primary+" nor an archive has the log that it needs")
		}
		// Only the control file of the stopped server tells whether it can follow, or has to be rewound.
		if v.Server.NoHotStandby && v.Server.Follows != v.State.Primary {
			return Step{Action: ActionStopHard, Source: v.State.Primary, Why: "it has hot_standby = off, and is to follow " + v.State.Primary}
		}
	case cluster.ServerUnknown, cluster.ServerBusy:
	}
	return wait("it is starting")
}

// falsePrimary: it runs as a primary and is not the recorded one (S6).
func nextFalsePrimary(v View, b *cluster.Backend) Step {
	if v.Server.Timeline > v.State.Timeline && !b.Rebuild {
		return refuse("it is a primary on timeline %d, newer than the recorded %d: an operator decides", v.Server.Timeline, v.State.Timeline)
	}
	return Step{Action: ActionStopHard, Source: v.State.Primary, Why: "it runs as a primary and " + nameOrNone(v.State.Primary) + " is the recorded one"}
}

// startsAsPrimary reports whether this server, which was replaced and is down, would be a second primary if its host started it. One
// on a newer timeline is an operator's to judge.
func (v View) startsAsPrimary(b *cluster.Backend) bool {
	s := v.Server
	return s.WasPrimary && !s.StandbySignal && !s.Backup && !v.Files.Marker && (s.Timeline <= v.State.Timeline || b.Rebuild)
}

func nameOrNone(name string) string {
	if name == "" {
		return "nobody"
	}
	return name
}

// stopped: brought back as a standby, after a rewind where its log has gone
// another way.
func nextStoppedStandby(v View, b *cluster.Backend) Step {
	// One that somebody promoted since had come to the end of its rewind or copy.
	promoted := v.Server.WasPrimary && !v.Server.Backup && v.Server.Timeline > v.State.Timeline && !b.Rebuild
	switch {
	case v.Files.Marker && !v.Files.Rewound && !promoted:
		return rebuildStep(v, "a rewind or a copy was begun and not finished")
	case b.Rebuild && b.Recovery == nil:
		return wait("it is to be rebuilt")
	case v.staysStopped():
		return wait("it was shut down by its operator")
	case v.Server.Timeline > v.State.Timeline && b.Recovery == nil:
		return refuse("its data is on timeline %d, newer than the recorded %d: an operator decides", v.Server.Timeline, v.State.Timeline)
	case v.Server.Backup && v.Server.Timeline < v.State.Timeline && len(v.history()) > 0 && !v.canFollow():
		return rebuildStep(v, "its source was lost before it was started: "+v.describeDivergence())
	case v.Server.Backup:
		return Step{Action: ActionStartStandby, Source: v.State.Primary, Why: "it is a new copy"}
	case v.controlUnreadable():
		return refuse("its control file cannot be read: pgproxy recover %s makes it anew", v.Backend)
	case v.divergedTimeline():
		return rebuildStep(v, fmt.Sprintf("there was another timeline %d, and a rewind would see nothing to do", v.Server.Timeline))
	case v.Server.WasPrimary && !v.Server.Clean:
		return rewindStep(v, "it was a primary and has crashed")
	case !v.canFollow():
		return rewindStep(v, v.describeDivergence())
	}
	return Step{Action: ActionStartStandby, Source: v.State.Primary, Why: "it is a standby of " + v.State.Primary}
}

// follower: it runs as a standby.
func nextRunningStandby(v View, b *cluster.Backend) Step {
	s := v.Server
	switch {
	case b.Rebuild && b.Recovery == nil:
		return wait("it is to be rebuilt")
	case s.Timeline > v.State.Timeline:
		return refuse("it is a standby on timeline %d, newer than the recorded %d: an operator decides", s.Timeline, v.State.Timeline)
	case v.divergedTimeline():
		return rebuildStep(v, fmt.Sprintf("there was another timeline %d, and a rewind would see nothing to do", s.Timeline))
	case !v.canFollow():
		return rewindStep(v, v.describeDivergence())
	case s.Insufficient != "" && v.State.Operation == nil:
		return Step{Action: ActionRestartStandby, Source: v.State.Primary, Why: "it replays no more log: " + s.Insufficient}
	case s.Follows != v.State.Primary:
		return Step{Action: ActionFollow, Source: v.State.Primary, Why: v.State.Primary + " is the primary"}
	case s.Streaming && (v.Files.Marker || v.Files.Left || v.Files.Fenced):
		return Step{Action: ActionCleanUp, Why: "it streams"}
	case s.Streaming:
		return wait("it streams from %s", v.State.Primary)
	case s.LogGone:
		return rebuildStep(v, v.State.Primary+" no longer has the log that it needs")
	case v.Files.Marker && !v.NotStreamingSince.IsZero() && v.Now.Sub(v.NotStreamingSince) >= streamAfterRewindTimeout:
		return rebuildStep(v, fmt.Sprintf("it was rewound and has not streamed for %v", streamAfterRewindTimeout))
	}
	return wait("it does not stream from %s yet", v.State.Primary)
}

// divergedTimeline reports whether this server's timeline only has the number of the recorded
// one (S6): it was the primary of it, and the recorded primary is another; or it was
// forked elsewhere.
func (v View) divergedTimeline() bool {
	s := v.Server
	if s.WasPrimary && v.State.WasSplitBrain(s.Timeline, v.Backend) {
		return true
	}
	return s.Timeline == v.State.Timeline && (s.State == cluster.ServerStopped && s.WasPrimary || v.State.Differs(s.History))
}

// ancestor reports whether the recorded timeline continues this server's log. Where
// nobody knows the history of that timeline, a server that was a primary is taken
// for one that has diverged, since a rewind that is not needed changes nothing, and a
// standby for one that has not: when it connects it gets the history.
func (v View) canFollow() bool {
	state := *v.State
	state.History = v.history()
	if len(state.History) == 0 && v.Server.Timeline < state.Timeline {
		return !v.Server.WasPrimary
	}
	return state.Continues(v.Server.Timeline, v.Server.End, v.Server.History)
}

// history returns that of the recorded timeline; nothing while nobody knows it.
func (v View) history() []cluster.Fork {
	if len(v.State.History) == 0 && v.Server.RecordedTimeline == v.State.Timeline {
		return v.Server.Recorded
	}
	return v.State.History
}

// diverged says how far a server is beyond the point where its timeline was left.
func (v View) describeDivergence() string {
	if left, ok := cluster.LeftAt(v.history(), v.Server.Timeline); ok && v.Server.End > left {
		return fmt.Sprintf("timeline %d was left at %v and its log ends at %v: %d bytes are discarded",
			v.Server.Timeline, left, v.Server.End, uint64(v.Server.End-left))
	}
	return fmt.Sprintf("its timeline %d is not in the history of timeline %d", v.Server.Timeline, v.State.Timeline)
}

// leftEarlier reports that pg_rewind would miss changes: it ends what this server and the primary have in common where the
// last common timeline ends by its history, and not by those behind it (cluster.LeftAt).
func (v View) rewindMissesFork() bool {
	source, own := v.history(), append(slices.Clone(v.Server.History), cluster.Fork{Timeline: v.Server.Timeline, End: math.MaxUint64})
	common := 0
	for common < min(len(source), len(own)) && source[common].Timeline == own[common].Timeline &&
		(common == 0 || source[common-1].End == own[common-1].End) {
		common++
	}
	if common == 0 {
		return false
	}
	end := min(source[common-1].End, own[common-1].End)
	return slices.ContainsFunc(source[common:], func(f cluster.Fork) bool { return f.End < end })
}

// rewind, or rebuild where that cannot work or has failed.
func rewindStep(v View, why string) Step {
	s := Step{Action: ActionRewind, Source: v.State.Primary, Why: why}
	if v.Files.Marker {
		return rebuildStep(v, why+"; the rewind before has not come to its end")
	}
	if v.rewindMissesFork() {
		return rebuildStep(v, why+"; a rewind would take a later position for the one where they part")
	}
	if !v.Server.Rewindable {
		return rebuildStep(v, why+"; it has neither checksums nor wal_log_hints for a rewind")
	}
	if t, ok := v.Tried[ActionRewind]; ok && t.Final && t.For == v.purpose(s) {
		return rebuildStep(v, why+"; the rewind failed: "+t.Err)
	}
	return s
}

// rebuild is for a server that can come back in no other way, whether or not an operator has asked for it.
func rebuildStep(v View, why string) Step {
	s := Step{Action: ActionRebuild, Source: v.State.Primary, InPlace: v.Files.InPlace, Why: why}
	if b := v.State.Backend(v.Backend); b.Recovery != nil {
		s.Recovery = b.Recovery.ID
	}
	return s
}

// withoutPrimary: there is no primary and nobody is being promoted. A server that runs is
// left as it is. A standby that does not is started, so that its state can be seen.
func nextWithoutPrimary(v View, b *cluster.Backend) Step {
	switch {
	case v.Server.State != cluster.ServerStopped:
		return wait("there is no primary")
	case v.State.SystemID == 0:
		return refuse("it does not run, and no primary was ever adopted: start the servers of the cluster")
	case v.Files.Marker || b.Rebuild:
		return wait("it is to be rebuilt when there is a primary")
	case v.staysStopped():
		return wait("it was shut down by its operator")
	case v.controlUnreadable():
		return refuse("its control file cannot be read")
	case v.Server.WasPrimary:
		return wait("it was a primary, and comes back when there is another")
	}
	return Step{Action: ActionStartStandby, Why: "it is a standby"}
}

func wait(format string, args ...any) Step { return Step{Why: fmt.Sprintf(format, args...)} }

func refuse(format string, args ...any) Step {
	s := wait(format, args...)
	s.Trouble = s.Why
	return s
}

// String returns a step as one line, for logs and scripts.
func (s Step) String() string {
	var b strings.Builder
	b.WriteString(s.Action.String())
	if s.Source != "" {
		b.WriteString(" from " + s.Source)
	}
	if s.InPlace {
		b.WriteString(" in place")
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
