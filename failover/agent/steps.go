package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// unconfirmedRetry is the delay before a step that the leader has not confirmed is tried again.
const unconfirmedRetry = 250 * time.Millisecond

// finalError marks a failure that would recur if the step were retried.
type finalError struct{ err error }

func (e *finalError) Error() string { return e.err.Error() }

func (e *finalError) Unwrap() error { return e.err }

func final(format string, args ...any) error { return &finalError{fmt.Errorf(format, args...)} }

// unconfirmedError means that the leader did not confirm a step. The step is retried soon.
type unconfirmedError struct{ err error }

func (e *unconfirmedError) Error() string {
	return fmt.Sprintf("not confirmed by the leader: %v", e.err)
}

func (e *unconfirmedError) Unwrap() error { return e.err }

var errStateChanged = errors.New("the cluster state has changed")

// task is a step that is running.
type task struct {
	step             plan.Step
	state            *cluster.State // cluster state from which the step was derived
	timeline         uint32         // timeline of the server before the step
	stoppedAsPrimary bool           // true if the server was shut down cleanly as a primary
	ctx              context.Context
	cancel           context.CancelFunc
	progress         taskProgress
	examined         plan.Examined // result of ActionExamine
}

// runStep executes the step of t.
func (a *Agent) runStep(ctx context.Context, t *task) error {
	if (t.step.Action == plan.ActionStartPrimary || t.step.Action == plan.ActionRestartPrimary) && t.step.Operation == 0 {
		if err := a.comparer.allowStart(ctx); err != nil {
			return err
		}
	}
	if t.step.Action == plan.ActionStartPrimary {
		a.server.AwaitUnitStopped(ctx) // before the confirmation, which would expire meanwhile
	}
	// Get the leader's confirmation before an irreversible step.
	if t.step.Action.Irreversible() && !t.step.Action.ConfirmsLate() {
		if err := a.confirm(ctx, t); err != nil {
			return err
		}
	}
	source := t.state.Backend(t.step.Source)
	switch t.step.Action {
	case plan.ActionStartPrimary:
		return a.startPrimary(ctx)
	case plan.ActionStartStandby:
		// Commits on the new primary may be waiting for this former primary. It needs nothing from the
		// archive, so do not let restore_command delay it.
		if t.stoppedAsPrimary && a.server.Layout().Version >= reloadsRestoreCommand {
			if _, err := a.disableRestoreOffline(ctx); err != nil {
				a.log.Warn("could not disable restore_command; it may delay the standby", "err", err)
			}
		}
		return a.startStandby(ctx, source)
	case plan.ActionRestartPrimary:
		if err := a.server.StopInOrder(ctx); err != nil {
			return err
		}
		a.server.AwaitUnitStopped(ctx)
		// Confirm again, because stopping the server may have taken a long time.
		if err := a.confirm(ctx, t); err != nil {
			return err
		}
		return a.startPrimary(ctx)
	case plan.ActionRestartStandby:
		if t.step.Restart != 0 {
			if err := a.drainStandby(ctx, t); err != nil {
				return err
			}
		}
		return a.restartStandby(ctx, source)
	case plan.ActionStopClean:
		if err := a.server.StopClean(ctx, plan.SlotName(t.state.Operation.Target)); err != nil {
			return &finalError{err}
		}
		return nil
	case plan.ActionStopHard:
		return errors.Join(a.archive.StopReplaced(ctx), a.markStandby())
	case plan.ActionKill:
		return errors.Join(a.server.Kill(ctx), a.markStandby())
	case plan.ActionEndSenders:
		return a.server.EndSenders(0)
	case plan.ActionConvert, plan.ActionUndoConvert, plan.ActionSwitchVersion:
		return a.upgrade.runStep(ctx, t)
	case plan.ActionCheckpoint:
		if t.state.Upgrading() != nil {
			if err := a.upgrade.runStep(ctx, t); err != nil {
				return &finalError{err}
			}
			a.checkpoints.latest.Store(nil) // Clients have written while the new version's directory was created.
		}
		if c := a.Checkpoints(ctx); c.Failed != "" {
			return final("%s", c.Failed)
		}
		return ctx.Err()
	case plan.ActionDetach:
		return a.detach(ctx)
	case plan.ActionPromote:
		return a.promote(ctx, t)
	case plan.ActionFollow:
		return a.follow(ctx, source)
	case plan.ActionRewind:
		return a.rewind(ctx, t, source)
	case plan.ActionRebuild:
		return a.rebuild(ctx, t, source)
	case plan.ActionExamine:
		return a.examine(ctx, t)
	case plan.ActionFence:
		return a.fence(ctx)
	case plan.ActionCleanUp:
		return a.clearMarkers()
	case plan.ActionNone:
	}
	return fmt.Errorf("BUG: unknown action %d", t.step.Action)
}

// confirm asks the leader whether this member's cluster state is current, and checks that the state still
// calls for the task.
func (a *Agent) confirm(ctx context.Context, t *task) error {
	asked, valid := time.Now(), a.deps.Bounds().timers().Confirmation()
	bounded, cancel := context.WithTimeout(ctx, valid)
	defer cancel()
	if err := a.deps.Confirm(bounded, t.step.String()); err != nil {
		return &unconfirmedError{err}
	}
	if time.Since(asked) >= valid {
		return &unconfirmedError{errors.New("the leader's confirmation arrived too late to be valid")}
	}
	// Check that the task is still wanted. The leader confirmed this member's current cluster state, which
	// may be newer than the state that the task was derived from.
	if !stillWanted(t, a.deps.State(), a.deps.Backend) {
		return &unconfirmedError{errStateChanged}
	}
	return nil
}

// stillWanted reports whether the current cluster state still calls for the task.
func stillWanted(t *task, now *cluster.State, self string) bool {
	was := t.state
	if t.step.Action == plan.ActionRebuild {
		// A base backup takes a long time, so it survives most changes of the cluster state:
		//   - It is abandoned if this server is removed, becomes the primary or is chosen for promotion, or
		//     if the rebuild request is withdrawn.
		//   - It survives a change of the primary, because a rewind can correct that.
		//   - It also satisfies a newer rebuild request. The exception is an in-place rebuild, which removes
		//     the old data first and so requires the very request that started it.
		b := now.Backend(self)
		return b != nil && now.Primary != self && (now.Operation == nil || now.Operation.Candidate != self) &&
			(t.step.Recovery == 0 || b.Recovery != nil && (!t.step.InPlace || b.Recovery.ID == t.step.Recovery))
	}
	if was.Primary != now.Primary || was.Former != now.Former || was.Timeline != now.Timeline {
		return false
	}
	o, p := was.Operation, now.Operation
	if o == nil || p == nil {
		return o == p
	}
	return o.ID == p.ID && o.Phase == p.Phase && o.Candidate == p.Candidate
}

func (a *Agent) startPrimary(ctx context.Context) error {
	if err := a.server.EndLingering(ctx, local.FastShutdownTimeout); err != nil {
		return err
	}
	// On a DRBD disk, remove postmaster.pid. It may have been written on the other host, and an unrelated
	// process may have that ID on this one.
	if a.deps.Disk != nil {
		if err := os.Remove(pgproc.PIDFile(a.server.DataDir())); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("remove postmaster.pid of the other DRBD host: %w", err)
		}
	}
	if err := datadir.SetSignal(a.server.DataDir(), false); err != nil {
		return err
	}
	if err := a.start(ctx); err != nil {
		return err
	}
	return a.files.setFenced(false)
}

// startStandby starts the server as a standby of source. If source is nil, the server keeps the source in its
// configuration files.
func (a *Agent) startStandby(ctx context.Context, source *cluster.Backend) error {
	// markStandby does not create standby.signal on a DRBD disk, so the server would start as a primary.
	if a.deps.Disk != nil {
		return errors.New("a server on a DRBD disk cannot be started as a standby")
	}
	if err := a.server.EndLingering(ctx, a.cfg.StopTimeout); err != nil {
		return err
	}
	a.server.AwaitUnitStopped(ctx)
	a.archive.KeepUnarchived(ctx)
	a.archive.MarkOldSegmentsDone()
	if source != nil {
		if err := a.slots.reserve(ctx, source); err != nil {
			a.log.Warn("could not create this standby's replication slot on the primary; starting the standby anyway", "err", err)
		}
		if err := a.setReplication(a.server.DataDir(), a.conninfo(source), a.slotOn(source)); err != nil {
			return err
		}
	}
	if err := a.markStandby(); err != nil {
		return err
	}
	return a.startWithArchive(ctx)
}

// restartStandby restarts a running standby of source, for pgproxy restart or to raise settings such as
// max_connections to the primary's values.
func (a *Agent) restartStandby(ctx context.Context, source *cluster.Backend) error {
	if err := a.server.CheckRestart(ctx); err != nil {
		return err
	}
	// Restart only while the primary is reachable. If the primary has failed, the leader needs this standby's
	// WAL position.
	if err := a.slots.reserve(ctx, source); err != nil {
		return err
	}
	return a.reconnect(ctx, source, func() error {
		// Ignore cancellation from here on, because stopping halfway could leave the server down.
		whole := context.WithoutCancel(ctx)
		// Prefer a clean shutdown. Otherwise the standby replays from its last restartpoint and is
		// unavailable for a long time.
		if err := a.server.StopFast(whole, a.cfg.StopTimeout); err != nil {
			if err := a.server.StopHard(whole); err != nil {
				return err
			}
		}
		return a.startStandby(whole, source)
	})
}

// fence stops the primary from accepting writes after this member has lost the majority (S7). It restarts the
// server as a standby with an empty primary_conninfo. It first records the fence on disk, so that the agent
// can undo it later.
func (a *Agent) fence(ctx context.Context) error {
	// If the fence cannot be recorded, for example on a full disk, the server is only stopped. It then stays
	// down until the majority is back.
	markErr := a.files.setFenced(true)
	if err := a.archive.StopReplaced(ctx); err != nil || markErr != nil {
		return errors.Join(markErr, err)
	}
	if err := a.setReplication(a.server.DataDir(), "", ""); err != nil {
		return err
	}
	return a.startStandby(ctx, nil)
}

// clearMarkers removes what a fence, rewind or rebuild has left on disk: marker files and old directories. It
// runs once the server streams or is the primary again.
func (a *Agent) clearMarkers() error {
	if err := errors.Join(a.files.setFenced(false), disk.Remove(a.files.path(replayRecord))); err != nil {
		return err
	}
	if err := errors.Join(restoreUserFiles(a.server.DataDir()), a.removeLeftovers()); err != nil {
		return err
	}
	return a.files.unmark(a.server.DataDir())
}
