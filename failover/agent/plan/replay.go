package plan

import (
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// ReplayStallTimeout is how long the replay after a restore may stand still before pg_basebackup replaces the data.
const ReplayStallTimeout = 5 * time.Minute

// Replay is the WAL that a restored server has to replay before its rebuild ends (S9). The zero value means that there
// is none.
type Replay struct {
	From cluster.LSN `json:"from"`
	// To and Timeline are the primary's position at the end of the restore.
	To       cluster.LSN `json:"to"`
	Timeline uint32      `json:"timeline"`
	// Linked is true if the data is no backup, but has kept its table files in a major upgrade (S14).
	Linked bool `json:"linked,omitempty"`
}

// NotLinked begins the reason why a standby is rebuilt, although it was to keep its table files in a major upgrade.
const NotLinked = "its table files cannot be kept"

// Pending reports whether there is WAL to replay.
func (r Replay) Pending() bool { return r.To != 0 }

// Unusable is the reason why only pg_basebackup can complete the rebuild request with the ID Recovery.
type Unusable struct {
	Recovery uint64
	Why      string
}

// ReplayWatch follows the progress of a Replay. It keeps the highest positions, so that a server that crashes at the
// same record again and again makes no progress.
type ReplayWatch struct {
	replayed cluster.LSN
	fetched  cluster.LSN // end of the WAL in pg_wal, which also grows while the server accepts no connections
	stalled  time.Duration
	at       time.Time
}

// Observe updates the watch from v. Time counts against the replay only if nothing else explains a standstill; busy
// is true while a step runs.
func (w *ReplayWatch) Observe(v *View, busy bool) {
	if !v.Files.Replay.Pending() || v.State == nil {
		*w = ReplayWatch{}
		return
	}
	s, b, before := &v.Server, v.State.Backend(v.Backend), *w
	if w.replayed = max(w.replayed, s.Replayed, min(s.Recovering, v.replayTarget())); s.State == cluster.ServerStarting && s.WAL != nil {
		// A backup that is not consistent at the target never will be, however much WAL it receives.
		w.fetched = max(w.fetched, min(s.WAL.Low, v.replayTarget()))
	}
	switch w.at = v.Now; {
	case w.replayed != before.replayed, w.fetched != before.fetched, before.at.IsZero(), s.DelaysReplay, v.Stopped == StoppedByOperator,
		v.State.UpPrimary() == nil, v.State.Operation != nil, b == nil || b.Recovery == nil:
		w.stalled = 0
	case !busy:
		w.stalled += v.Now.Sub(before.at)
	}
}

// linkAccepted reports whether an operator has accepted the loss for a linked standby that has not caught up, which
// clears its mark for a rebuild. If the primary returns instead, the server is an ordinary standby that lags.
func (v View) linkAccepted() bool {
	return v.Files.Replay.Linked && v.State.Backend(v.Backend).KeepsData()
}

// CommitsNeed reports whether commits wait while the given standby does not stream, because pgproxy cannot relax
// synchronous_standby_names and too few other standbys are up.
func CommitsNeed(s *cluster.State, standby string) bool {
	missing := s.Sync.Num
	if g := s.Guarantee; g != nil {
		if !g.Rule.Strict || !s.StrictSuspended.IsZero() {
			return false
		}
		missing = g.Rule.Standbys
	}
	for _, b := range s.Backends {
		if b.Name != standby && b.InUseAsStandby() && b.Preference.MayBeSynchronous() {
			missing--
		}
	}
	return missing > 0
}

// startsLinked reports whether a stopped, linked standby must start although it is marked for a rebuild. An operator can
// promote it only while it runs (S14).
func (v View) startsLinked(b *cluster.Backend) bool {
	stoppedLinked := v.Files.Replay.Linked && b.Rebuild && v.Server.State == cluster.ServerStopped
	primaryDown := v.State.UpPrimary() == nil && v.State.Operation == nil
	mayStart := !v.Files.Marker && !v.Files.Moving && !v.staysStopped()
	return stoppedLinked && primaryDown && mayStart
}

// replayTarget returns the position that ends the replay. A failover may have discarded the recorded one.
func (v View) replayTarget() cluster.LSN {
	r := v.Files.Replay
	if left, ok := cluster.LeftAt(v.history(), r.Timeline); ok {
		return min(r.To, left)
	}
	return r.To
}

// settled reports whether the server works well enough that the data from before its rebuild can be removed.
func (v View) settled() bool {
	s := v.Server
	if !v.Files.Replay.Pending() {
		return s.Streaming
	}
	return s.Streaming && s.ReplayTimeline == v.State.Timeline && s.Replayed >= v.replayTarget()
}

// replayedBeyondFork reports whether a restored server has replayed archived WAL that a failover has discarded. It can
// stream from the primary nevertheless, until the first record arrives.
func (v View) replayedBeyondFork() bool {
	left, ok := cluster.LeftAt(v.history(), v.Server.ReplayTimeline)
	return ok && v.Server.Replayed > left
}

// askLeader returns the step to take instead of s if the leader has to record a rebuild first. Otherwise it returns s.
// A restored server is kept from clients and failovers only by that record, and the record makes a fallback to
// pg_basebackup an event.
func (v View) askLeader(s Step) Step {
	if v.State == nil {
		return s
	}
	steadyPrimary := v.State.Primary != "" && v.State.Operation == nil
	if !steadyPrimary && s.Action != ActionRebuild {
		return s
	}
	ask := func(why string) Step {
		return Step{Why: "waiting for the leader to record a rebuild: " + why, Wants: why}
	}
	b, replay := v.State.Backend(v.Backend), v.Files.Replay
	mustCatchUp := replay.Pending() && !v.linkAccepted()
	cannotCatchUp := s.Action == ActionRebuild || v.Replay.stalled >= v.replayStallTimeout()
	switch {
	case b == nil || b.Status == cluster.StatusDetached || v.State.Primary == v.Backend: // The server is not to be rebuilt.
	case s.Action == ActionCleanUp || s.Action == ActionStopHard: // These steps must not wait for the leader.
	case b.Recovery == nil && s.Action == ActionRebuild && v.HasCommand:
		return ask(s.Why)
	case b.Recovery == nil && mustCatchUp && v.Managed:
		return ask("the server was restored and has not caught up")
	case b.Recovery == nil || b.Recovery.FromPrimary:
	case v.Unusable.Recovery == b.Recovery.ID:
		return ask(v.Unusable.Why)
	case !replay.Pending() || v.Files.Rebuilt != b.Recovery.ID:
	case replay.Linked && cannotCatchUp:
		return ask(fmt.Sprintf("%s: the linked server does not replay beyond %v; see its log", NotLinked, v.replayPosition()))
	case s.Action == ActionRebuild:
		return ask("the restored server cannot catch up: " + s.Why)
	case v.Replay.stalled >= v.replayStallTimeout():
		return ask(fmt.Sprintf("the replay of the restored backup has stood still at %v for %v; check restore_command and the archive", v.replayPosition(), v.replayStallTimeout()))
	}
	return s
}

func (v View) replayStallTimeout() time.Duration {
	if v.StallTimeout != 0 {
		return v.StallTimeout
	}
	return ReplayStallTimeout
}

func (v View) replayPosition() cluster.LSN {
	if v.Replay.replayed != 0 {
		return v.Replay.replayed
	}
	return max(v.Replay.fetched, v.Files.Replay.From)
}

// reportReplay adds a pending replay to the report l.
func (v View) reportReplay(l *cluster.Local) {
	r, b := v.Files.Replay, v.State.Backend(v.Backend)
	if !r.Pending() || v.linkAccepted() {
		return
	}
	// Whichever request is current, the data is no longer the old one.
	l.Replaying, l.Rebuilt = true, l.Recovery != 0
	if !b.Rebuilding() || !v.Files.satisfy(b.Recovery) {
		return
	}
	at, to := v.replayPosition(), v.replayTarget()
	l.Task, l.Progress, l.Detail = cluster.TaskReplay, 1, fmt.Sprintf("the replay has reached %v of %v", at, to)
	if at < to && r.From < to {
		l.Progress = float64(max(at, r.From)-r.From) / float64(to-r.From)
	}
}
