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

// leaseLength is how old a confirmation may be when the step that it is for is taken
// (S3): less than L.
const leaseLength = time.Second

// finalError is of an attempt that would end the same way if it were repeated.
type finalError struct{ err error }

func (e *finalError) Error() string { return e.err.Error() }
func (e *finalError) Unwrap() error { return e.err }

func final(format string, args ...any) error { return &finalError{fmt.Errorf(format, args...)} }

// unconfirmedError is of a step that the leader has not confirmed: it is asked again
// soon.
type unconfirmedError struct{ err error }

func (e *unconfirmedError) Error() string {
	return fmt.Sprintf("not confirmed by the leader: %v", e.err)
}
func (e *unconfirmedError) Unwrap() error { return e.err }

var errStateChanged = errors.New("the cluster state has changed")

// task is a step that is being carried out.
type task struct {
	step             Step
	state            *cluster.State // that it follows from
	timeline         uint32         // of the server's log, as it was seen before
	stoppedAsPrimary bool           // the server was shut down as a primary
	ctx              context.Context
	cancel           context.CancelFunc
	progress         taskProgress
}

// runStep carries out a step.
func (a *Agent) runStep(ctx context.Context, t *task) error {
	// A rebuild begins with what can be taken back, and a promotion with a session.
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
		// Commits of the new primary may wait for the one that it has replaced, which needs nothing from the archive.
		if t.stoppedAsPrimary && a.savedLayout.Load().Version >= reloadsRestoreCommand {
			if _, err := a.disableRestoreOffline(ctx); err != nil {
				a.log.Warn("the standby may wait for its archive", "err", err)
			}
		}
		return a.startStandby(ctx, source)
	case ActionRestartPrimary:
		if err := a.stopHard(ctx); err != nil {
			return err
		}
		if err := a.confirm(ctx, t); err != nil { // to stop may have taken long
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
	return fmt.Errorf("BUG: take action %d", t.step.Action)
}

// confirm asks the leader whether the state that the task follows from is in force.
func (a *Agent) confirm(ctx context.Context, t *task) error {
	asked := time.Now()
	bounded, cancel := context.WithTimeout(ctx, leaseLength)
	defer cancel()
	if err := a.deps.Confirm(bounded, t.step.String()); err != nil {
		return &unconfirmedError{err}
	}
	if time.Since(asked) >= leaseLength {
		return &unconfirmedError{errors.New("the answer came too late")}
	}
	// The leader has confirmed what is applied now.
	if !stillWanted(t, a.deps.State(), a.deps.Backend) {
		return &unconfirmedError{errStateChanged}
	}
	return nil
}

// stillOrdered reports whether a state still asks for the task.
func stillWanted(t *task, now *cluster.State, self string) bool {
	was := t.state
	if t.step.Action == ActionRebuild {
		// A copy takes long. It is good for as long as this server is no primary and not
		// about to be one; a rewind makes up for a primary that has changed. It serves an
		// order that was repeated, too. Only to remove the old data first needs its own.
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
	if a.deps.Disk != nil { // it names a process of the other host, whose number somebody may have here
		if err := os.Remove(filepath.Join(a.dataDir(), "postmaster.pid")); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("remove the lock of the other host: %w", err)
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

// startStandby starts it as a standby of source; nil is as its files say.
func (a *Agent) startStandby(ctx context.Context, source *cluster.Backend) error {
	if a.deps.Disk != nil { // nothing would keep it from coming up as a primary: markStandby leaves the disk as it is
		return errors.New("another host has its disk, too: it is started as the primary or not at all")
	}
	if err := a.endLingering(ctx, a.cfg.StopTimeout); err != nil {
		return err
	}
	a.keepUnarchived(ctx)
	a.markOldSegmentsDone()
	if source != nil {
		if err := a.reserveSlot(ctx, source); err != nil {
			a.log.Warn("start as standby: the primary keeps no log for it yet", "err", err)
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

// restartStandby restarts a running standby of source, for settings that it needs.
func (a *Agent) restartStandby(ctx context.Context, source *cluster.Backend) error {
	if err := a.checkRestart(ctx); err != nil {
		return err
	}
	// When the primary is lost, too, the leader asks for what this one has received.
	if err := a.reserveSlot(ctx, source); err != nil {
		return err
	}
	return a.reconnect(ctx, source, func() error {
		whole := context.WithoutCancel(ctx) // given up halfway the server might stay down
		// In order, or it would replay from its last restartpoint and be away for long.
		if err := a.stopFast(whole, a.cfg.StopTimeout); err != nil {
			if err := a.stopHard(whole); err != nil {
				return err
			}
		}
		return a.startStandby(whole, source)
	})
}

// fence restarts the primary as a standby of nobody (S7). That it was this agent is
// written down first, so that it can be taken back.
func (a *Agent) fence(ctx context.Context) error {
	markErr := a.files.setFenced(true) // on a full disk it stays down until the quorum is back
	if err := a.stopReplaced(ctx); err != nil || markErr != nil {
		return errors.Join(markErr, err)
	}
	if err := a.setReplication(a.dataDir(), "", ""); err != nil {
		return err
	}
	return a.startStandby(ctx, nil)
}

// clearMarkers removes the files that stand until the server streams or is the primary
// again.
func (a *Agent) clearMarkers() error {
	if err := a.files.setFenced(false); err != nil {
		return err
	}
	if err := errors.Join(restoreUserFiles(a.dataDir()), a.removeLeftovers()); err != nil {
		return err
	}
	return a.files.unmark(a.dataDir())
}
