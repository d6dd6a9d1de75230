package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// leaseLength is the duration of a lease. The leader's confirmation must be younger than this when the step
// runs (S3).
const leaseLength = time.Second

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
	step             Step
	state            *cluster.State // cluster state from which the step was derived
	timeline         uint32         // timeline of the server before the step
	stoppedAsPrimary bool           // true if the server was shut down cleanly as a primary
	ctx              context.Context
	cancel           context.CancelFunc
	progress         taskProgress
}

// runStep executes the step of t.
func (a *Agent) runStep(ctx context.Context, t *task) error {
	// A rebuild and a promotion ask for confirmation later: a rebuild after its reversible work, and a
	// promotion after it has connected and prepared the server.
	if t.step.Action.Irreversible() && t.step.Action != ActionRebuild && t.step.Action != ActionPromote {
		if err := a.confirm(ctx, t); err != nil {
			return err
		}
	}
	source := t.state.Backend(t.step.Source)
	switch t.step.Action {
	case ActionStartPrimary:
		return a.startPrimary(ctx)
	case ActionStartStandby:
		// Commits on the new primary may be waiting for this former primary. It needs nothing from the
		// archive, so do not let restore_command delay it.
		if t.stoppedAsPrimary && a.savedLayout.Load().Version >= reloadsRestoreCommand {
			if _, err := a.disableRestoreOffline(ctx); err != nil {
				a.log.Warn("could not disable restore_command; it may delay the standby", "err", err)
			}
		}
		return a.startStandby(ctx, source)
	case ActionRestartPrimary:
		if err := a.stopHard(ctx); err != nil {
			return err
		}
		// Confirm again, because stopping the server may have taken a long time.
		if err := a.confirm(ctx, t); err != nil {
			return err
		}
		return a.startPrimary(ctx)
	case ActionRestartStandby:
		return a.restartStandby(ctx, source)
	case ActionStopClean:
		if err := a.stopClean(ctx, t.state.Operation.Target); err != nil {
			return &finalError{err}
		}
		return nil
	case ActionStopHard:
		return errors.Join(a.stopReplaced(ctx), a.markStandby())
	case ActionKill:
		return errors.Join(a.kill(ctx), a.markStandby())
	case ActionEndSenders:
		return a.endSenders(0)
	case ActionCheckpoint:
		if err := a.checkpoint(ctx); err != nil {
			return &finalError{err}
		}
		return nil
	case ActionDetach:
		return a.detach(ctx)
	case ActionPromote:
		return a.promote(ctx, t)
	case ActionFollow:
		return a.follow(ctx, source)
	case ActionRewind:
		return a.rewind(ctx, t, source)
	case ActionRebuild:
		return a.rebuild(ctx, t, source)
	case ActionFence:
		return a.fence(ctx)
	case ActionCleanUp:
		return a.clearMarkers()
	case ActionNone:
	}
	return fmt.Errorf("BUG: unknown action %d", t.step.Action)
}

// confirm asks the leader whether this member's cluster state is current, and checks that the state still
// calls for the task.
func (a *Agent) confirm(ctx context.Context, t *task) error {
	asked := time.Now()
	bounded, cancel := context.WithTimeout(ctx, leaseLength)
	defer cancel()
	if err := a.deps.Confirm(bounded, t.step.String()); err != nil {
		return &unconfirmedError{err}
	}
	if time.Since(asked) >= leaseLength {
		return &unconfirmedError{errors.New("the confirmation took longer than one lease")}
	}
	// The leader confirmed the state that is applied now, which may be newer than the task's.
	if !stillWanted(t, a.deps.State(), a.deps.Backend) {
		return &unconfirmedError{errStateChanged}
	}
	return nil
}

// stillWanted reports whether the current cluster state still calls for the task.
func stillWanted(t *task, now *cluster.State, self string) bool {
	was := t.state
	if t.step.Action == ActionRebuild {
		// A base backup takes a long time, so it stays valid as long as this server is neither the primary
		// nor the candidate. If the primary has changed meanwhile, a rewind corrects that. The backup also
		// satisfies a repeated recover command. Only an in-place rebuild, which removes the old data first,
		// requires the exact command that started it.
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
	if err := a.endLingering(ctx, fastShutdownTimeout); err != nil {
		return err
	}
	// postmaster.pid names a process on the other DRBD host, and an unrelated process may have that ID on
	// this host.
	if a.deps.Disk != nil {
		if err := os.Remove(filepath.Join(a.dataDir(), "postmaster.pid")); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("remove postmaster.pid of the other DRBD host: %w", err)
		}
	}
	if err := setSignal(a.dataDir(), false); err != nil {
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
	if err := a.endLingering(ctx, a.cfg.StopTimeout); err != nil {
		return err
	}
	a.keepUnarchived(ctx)
	a.markOldSegmentsDone()
	if source != nil {
		if err := a.reserveSlot(ctx, source); err != nil {
			a.log.Warn("could not create this standby's replication slot on the primary; starting the standby anyway", "err", err)
		}
		if err := a.setReplication(a.dataDir(), a.conninfo(source), a.slotOn(source)); err != nil {
			return err
		}
	}
	if err := a.markStandby(); err != nil {
		return err
	}
	return a.startWithArchive(ctx)
}

// restartStandby restarts a running standby of source, to raise settings such as max_connections to the
// primary's values.
func (a *Agent) restartStandby(ctx context.Context, source *cluster.Backend) error {
	if err := a.checkRestart(ctx); err != nil {
		return err
	}
	// Restart only while the primary is reachable. If the primary has failed, the leader needs this standby's
	// WAL position.
	if err := a.reserveSlot(ctx, source); err != nil {
		return err
	}
	return a.reconnect(ctx, source, func() error {
		// Canceling halfway could leave the server stopped.
		whole := context.WithoutCancel(ctx)
		// Prefer a clean shutdown. Otherwise the standby replays from its last restartpoint and is
		// unavailable for a long time.
		if err := a.stopFast(whole, a.cfg.StopTimeout); err != nil {
			if err := a.stopHard(whole); err != nil {
				return err
			}
		}
		return a.startStandby(whole, source)
	})
}

// fence restarts the primary as a standby without a source (S7). It first records the fence on disk, so that
// the agent can undo it later.
func (a *Agent) fence(ctx context.Context) error {
	// If this fails, for example on a full disk, the server is stopped and stays down until the majority is
	// back.
	markErr := a.files.setFenced(true)
	if err := a.stopReplaced(ctx); err != nil || markErr != nil {
		return errors.Join(markErr, err)
	}
	if err := a.setReplication(a.dataDir(), "", ""); err != nil {
		return err
	}
	return a.startStandby(ctx, nil)
}

// clearMarkers removes the marker files and old directories that are kept until the server streams or is the
// primary again.
func (a *Agent) clearMarkers() error {
	if err := a.files.setFenced(false); err != nil {
		return err
	}
	if err := errors.Join(restoreUserFiles(a.dataDir()), a.removeLeftovers()); err != nil {
		return err
	}
	return a.files.unmark(a.dataDir())
}
