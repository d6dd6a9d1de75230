package plan

import (
	"fmt"
	"math"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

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
	if t := v.Tried[ActionRewind]; t.Final && t.For == v.purpose(s) {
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
