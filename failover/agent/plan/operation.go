package plan

import (
	"cmp"
	"fmt"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// nextInOperation returns this server's step in the failover or switchover that is in progress.
func nextInOperation(v View, b *cluster.Backend) Step {
	o := v.State.Operation
	var s Step
	switch {
	case !o.BarrierBegun():
		s = nextBeforeBarrier(v, b, o)
	case b.Recovery != nil || b.Rebuild:
		s = nextAwaitingRebuild(v, b, o)
	case v.controlUnreadable():
		s = refuse("the control file cannot be read")
	case o.Phase == cluster.PhasePromote && o.Candidate == v.Backend:
		s = nextAsCandidate(v)
	case o.Old == v.Backend && o.Kind.Planned():
		s = nextSwitchoverOldPrimary(v, o)
	case o.Old == v.Backend && v.Server.State != cluster.ServerStandby:
		s = nextFailoverOldPrimary(v, b)
	default:
		s = nextOtherStandby(v, o)
	}
	if s.Action != ActionNone {
		s.Operation = o.ID
	}
	return s
}

// nextBeforeBarrier returns the step for the early phases of a failover or switchover, in which the old
// primary is still in service. Standbys behave as usual. The primary runs a checkpoint before any client has
// to wait, which shortens its shutdown.
func nextBeforeBarrier(v View, b *cluster.Backend, o *cluster.Operation) Step {
	if o.Old != v.Backend {
		return nextAsStandby(v, b)
	}
	// Run one series of checkpoints per operation, but none during an outage. No client would benefit then, and on a
	// full disk the checkpoint would crash the server.
	if v.Server.State == cluster.ServerPrimary && !v.stepDone(ActionCheckpoint, o.ID) && v.State.Outage == nil {
		return Step{Action: ActionCheckpoint, Why: "the server is about to be stopped for " + o.Kind.Indefinite()}
	}
	return wait("waiting for the sessions to drain")
}

// stepDone reports whether action a has succeeded in the given failover or switchover. It is for actions such
// as a checkpoint, whose effect cannot be observed on the server. The main loop records their success as a
// final Attempt without an error.
func (v View) stepDone(a Action, operation uint64) bool {
	t := v.Tried[a]
	return t.Final && t.For == v.purpose(Step{Action: a, Operation: operation})
}

// nextAsCandidate returns the step for the server that is to become the primary.
func nextAsCandidate(v View) Step {
	switch v.Server.State {
	case cluster.ServerStandby:
		return Step{Action: ActionPromote, Why: "the server was chosen as the new primary"}
	case cluster.ServerStopped:
		if v.Disk.Shared {
			return Step{Action: ActionStartPrimary, Why: "this host now owns the DRBD disk"}
		}
		if v.Files.Marker {
			return refuse("the server cannot be promoted, because a rewind was interrupted")
		}
		// The server stopped after its promotion had begun a new timeline, so start it as a primary.
		if v.Server.WasPrimary && v.Server.Timeline > v.State.Timeline {
			return Step{Action: ActionStartPrimary, Why: "the server was chosen as the new primary and stopped after its promotion"}
		}
		return Step{Action: ActionStartStandby, Why: "the server was chosen as the new primary but is not running"}
	case cluster.ServerPrimary:
		if v.Server.Timeline > v.State.Timeline || v.Disk.Shared {
			return wait("the server has been promoted")
		}
		return refuse("the server is running as a primary on the cluster's timeline %d without having been promoted", v.State.Timeline)
	case cluster.ServerUnknown, cluster.ServerMissing, cluster.ServerStarting, cluster.ServerHung, cluster.ServerBusy:
	}
	return wait("the server was chosen as the new primary and is %s", v.Server.State)
}

// nextSwitchoverOldPrimary returns the step for the old primary of a switchover.
func nextSwitchoverOldPrimary(v View, o *cluster.Operation) Step {
	state := v.Server.State
	stopWhy, startWhy := o.Target+" becomes the primary", "the switchover has failed"
	if o.InPlace() {
		stopWhy, startWhy = "a restart was requested", "a restart was requested"
	} else if o.Kind == cluster.MajorUpgrade {
		stopWhy, startWhy = "an upgrade was requested", "the upgrade has been committed or rolled back"
	}
	switch o.Phase {
	case cluster.PhaseStop:
		if state == cluster.ServerPrimary {
			return Step{Action: ActionStopClean, Why: stopWhy}
		}
	case cluster.PhasePromote:
		if state == cluster.ServerPrimary {
			return Step{Action: ActionStopHard, Why: o.Candidate + " becomes the primary"}
		}
	case cluster.PhaseRestart:
		switch {
		case state == cluster.ServerStopped:
			return Step{Action: ActionStartPrimary, Why: startWhy}
		case state == cluster.ServerStandby:
			return Step{Action: ActionRestartPrimary, Why: startWhy}
		case v.Server.Stopping:
			// The shutdown is waiting for the archiver, or for a standby that lags far behind.
			return Step{Action: ActionRestartPrimary, Why: startWhy + ", and the server is still shutting down"}
		}
	case cluster.PhaseUnknown, cluster.PhaseCheckpoint, cluster.PhaseDrain, cluster.PhaseBarrier, cluster.PhaseDetach, cluster.PhaseConvert:
	}
	return wait("%s: %s", o.Kind, o.Phase)
}

// nextFailoverOldPrimary returns the step for the failed primary of a failover. Its remaining processes are
// killed, so that they cannot serve clients that connect directly. Only SIGKILL stops a frozen server. The
// server is not killed if it is starting as a standby, or runs as a primary on a newer timeline.
func nextFailoverOldPrimary(v View, b *cluster.Backend) Step {
	switch v.Server.State {
	case cluster.ServerStarting:
		if v.Server.StandbySignal {
			return wait("the server is starting as a standby")
		}
		return Step{Action: ActionKill, Why: "a failover is replacing this server"}
	case cluster.ServerPrimary:
		if v.Server.Timeline > v.State.Timeline {
			return nextFalsePrimary(v, b)
		}
		return Step{Action: ActionKill, Why: "a failover is replacing this server"}
	case cluster.ServerHung, cluster.ServerUnknown:
		return Step{Action: ActionKill, Why: "a failover is replacing this server"}
	case cluster.ServerMissing, cluster.ServerStopped, cluster.ServerStandby, cluster.ServerBusy:
	}
	return wait("a failover is replacing this server")
}

// nextOtherStandby returns the step for a standby that is not being promoted in the current failover or
// switchover. In a failover, the standby is disconnected from the old primary. That fixes its WAL position,
// so that the leader can promote the most advanced standby (S5).
func nextOtherStandby(v View, o *cluster.Operation) Step {
	pastBarrier := o.Phase == cluster.PhaseDetach || o.Phase == cluster.PhasePromote
	switch v.Server.State {
	case cluster.ServerStandby:
		if c := o.CatchUp; c != nil && c.Backend == v.Backend && !c.ReachedBy(v.Server.Timeline, v.Server.End) {
			if v.Server.Follows == c.Source {
				return wait("the server is fetching the last WAL from %s", c.Source)
			}
			return Step{Action: ActionFollow, Source: c.Source, Why: c.Source + " has more WAL but is not going to be promoted"}
		}
		if o.Kind == cluster.Failover && pastBarrier && v.Server.positionMayAdvance() {
			return Step{Action: ActionDetach, Why: "the primary has failed"}
		}
	case cluster.ServerStopped:
		intactStandby := !v.Files.Marker && !v.Server.WasPrimary && !v.onNewerTimeline()
		if intactStandby && !v.staysStopped() {
			return Step{Action: ActionStartStandby, Why: "the server is a standby"}
		}
	case cluster.ServerPrimary:
		if o.Phase != cluster.PhaseBarrier {
			return nextFalsePrimary(v, v.State.Backend(v.Backend))
		}
	case cluster.ServerUnknown, cluster.ServerMissing, cluster.ServerStarting, cluster.ServerHung, cluster.ServerBusy:
	}
	return wait("%s: %s", o.Kind, o.Phase)
}

// nextAwaitingRebuild returns the step during an operation for a server that is waiting for a rebuild. The
// server is stopped if it runs as a primary. If it runs as a standby, it is treated like any other standby.
func nextAwaitingRebuild(v View, b *cluster.Backend, o *cluster.Operation) Step {
	switch {
	case v.Server.State == cluster.ServerPrimary:
		return nextFalsePrimary(v, b)
	case o.Old == v.Backend && v.Server.State != cluster.ServerStandby:
		return nextFailoverOldPrimary(v, b)
	case v.Server.State == cluster.ServerStandby:
		return nextOtherStandby(v, o)
	}
	return wait("the server will be rebuilt when there is a primary")
}

// Report derives the agent's report for the leader from v. The caller adds the fields that v does not
// determine, such as Age, Task and Progress.
func Report(v View) cluster.Local {
	s := v.Server
	// Someone other than the agent is filling the data directory and may not have finished, so report it as
	// missing.
	if v.Stopped == StoppedFilled {
		s = Server{State: cluster.ServerMissing, DiskSlow: s.DiskSlow}
	}
	l := cluster.Local{
		Backend: v.Backend, Server: s.State, Clean: s.Clean, WasPrimary: s.State == cluster.ServerStopped && s.WasPrimary && !s.Backup,
		SystemID: s.SystemID, Timeline: s.Timeline, End: s.End, History: s.History, Marker: v.Files.Marker, DiskSlow: s.DiskSlow,
		Delayed: s.Delayed, Fenced: v.Files.Fenced, NoHotStandby: s.NoHotStandby, Restores: s.Restores, Restart: v.Restart, WAL: s.WAL,
		Promotion:  s.Promotion,
		OldVersion: v.Files.Upgrade.Kept, Replayed: s.Replayed, WALLimit: s.WALLimit, Untried: v.untried(),
	}
	if v.State == nil {
		return l
	}
	if s.Follows != "" && s.Follows == v.State.Primary {
		l.Streamed = s.Streamed
	}
	step := Next(v)
	l.Failing = v.Failing(v.needed())
	l.Trouble, l.WantsRebuild, l.RebuildCommand, l.CrashedAgain = step.Trouble, step.Wants, v.HasCommand, v.awaitsMove()
	if b := v.State.Backend(v.Backend); b != nil && b.Recovery != nil {
		l.Recovery = b.Recovery.ID
		l.Rebuilt = v.Files.Rebuilt == b.Recovery.ID
	}
	l.StaysStopped = s.State == cluster.ServerStopped && v.staysStopped()
	if v.State.MaxLoss > 0 || v.State.KeepsCommits(v.Backend) {
		l.Keeps, l.Expendable, _ = v.judgeSurplus()
	}
	v.reportReplay(&l)
	if o := v.State.Operation; o != nil {
		l.Operation = o.ID
		reportOperation(v, o, &l)
	}
	return l
}

// reportOperation adds this server's progress in the failover or switchover o to the report l. Except for the
// checkpoint, progress is derived from the observed condition of the server rather than from the steps that
// were run.
func reportOperation(v View, o *cluster.Operation, l *cluster.Local) {
	s := v.Server
	switch o.Phase {
	case cluster.PhaseCheckpoint:
		if o.Old == v.Backend {
			l.Failed = v.finalFailure(o.ID, ActionCheckpoint)
			l.Flushed = l.Failed == "" && v.stepDone(ActionCheckpoint, o.ID)
		}
	case cluster.PhaseDetach:
		l.Detached = s.detached()
	case cluster.PhasePromote:
		if o.Candidate != v.Backend {
			l.Detached = s.detached()
			return
		}
		// A promotion that crashes the server alternates with a start.
		promote := Step{Action: ActionPromote, Operation: o.ID}
		promote.For = v.purpose(promote)
		l.Failing = cmp.Or(l.Failing, v.Failing(promote))
		ownsDisk := v.Disk.Shared && v.Disk.Usable
		tookOver := v.onNewerTimeline() || ownsDisk
		l.Promoted = s.State == cluster.ServerPrimary && tookOver
		if !l.Promoted {
			l.Failed = v.finalFailure(o.ID, ActionPromote, ActionStartStandby, ActionStartPrimary)
		}
		falsePrimary := s.State == cluster.ServerPrimary && !tookOver
		if falsePrimary || v.Files.Marker {
			l.Failed = l.Trouble
		}
	case cluster.PhaseStop:
		if o.Old != v.Backend {
			return
		}
		l.Stopped = s.State == cluster.ServerStopped && s.Clean && s.WasPrimary
		switch {
		case l.Stopped, v.controlUnreadable():
		case s.State == cluster.ServerStopped:
			l.Failed = "the server did not shut down cleanly"
		default:
			l.Failed = v.finalFailure(o.ID, ActionStopClean)
		}
	case cluster.PhaseRestart:
		if o.Old == v.Backend {
			l.Restarted = s.State == cluster.ServerPrimary && s.Timeline == v.State.Timeline
			if !l.Restarted {
				l.Failed = v.finalFailure(o.ID, ActionStartPrimary, ActionRestartPrimary)
			}
		}
	case cluster.PhaseConvert:
		if o.Old == v.Backend {
			l.Conversion = v.conversion(o.ID)
		}
	case cluster.PhaseUnknown, cluster.PhaseDrain, cluster.PhaseBarrier:
	}
}

// detached reports whether s is a standby whose WAL position can no longer advance.
func (s Server) detached() bool {
	return s.State == cluster.ServerStandby && !s.positionMayAdvance() && !s.ReceiverMayStart
}

// positionMayAdvance reports whether a standby has a source, a WAL receiver, or WAL on disk whose end it has not found yet.
func (s Server) positionMayAdvance() bool { return s.Follows != "" || s.Receiver || s.Replays }

// PromoteTries is the number of failed attempts after which a promotion is reported as failed. The agent
// keeps trying nevertheless.
const PromoteTries = 3

// finalFailure returns the error of the first of the given actions that has failed permanently in the
// operation, or "".
func (v View) finalFailure(operation uint64, actions ...Action) string {
	for _, a := range actions {
		t := v.Tried[a]
		failed := t.Err != "" && t.For == v.purpose(Step{Action: a, Operation: operation})
		if !failed {
			continue
		}
		outOfTries := a == ActionPromote && t.Count >= PromoteTries
		if t.Final || outOfTries {
			return fmt.Sprintf("%s: %s", a, t.Err)
		}
	}
	return ""
}
