package cluster

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// Restore records that pgproxy restore controls the data directory of one backend (S15). The cluster has no primary
// meanwhile, and the other servers stay stopped. It is immutable, and requires Release130.
type Restore struct {
	Backend string    `json:"backend"`
	Since   time.Time `json:"since"`
	// Served is true if Backend was the primary and was up. It then resumes that role if the restore is canceled.
	Served bool `json:"served,omitempty"`
}

// Restoring reports whether pgproxy restore controls the data directory of the named backend.
func (s *State) Restoring(backend string) bool {
	return s.Restore != nil && s.Restore.Backend == backend
}

// notInRestore lists the commands that could put a server into use, or remove the restored one.
var notInRestore = []Kind{
	KindConfigure, KindSetStatus, KindAdoptPrimary, KindClearPrimary, KindMarkRebuild, KindBegin, KindAcceptLoss, KindRestart, KindRestored,
}

// checkRestore returns an error if a restore, or the lack of one, rules out c.
func (s *State) checkRestore(c Command) error {
	continues := c.Kind == KindDiscardRestore || c.Kind == KindAcceptRestore || c.Kind == KindCancelRestore
	forbidden := slices.Contains(notInRestore, c.Kind) || c.Kind == KindBeginRestore
	detachesRestored := c.Kind == KindDetach && s.Restoring(c.Backend)
	onOtherHost := continues && !s.Restoring(c.Backend)
	switch {
	case s.Restore == nil && continues:
		return errors.New("no restore is under way")
	case s.Restore == nil:
	case forbidden || detachesRestored || onOtherHost:
		return fmt.Errorf("a restore is under way on %s; accept or cancel it there", s.Restore.Backend)
	}
	return nil
}

// beginRestore takes all servers out of use. It gives up a failover that has found no candidate, and all rebuilds.
func (e *edit) beginRestore(b *Backend, c Command) error {
	const byHand = `; see "Recovery by hand" in backups.md`
	seeksCandidate := e.Operation.Is(Failover) && e.Operation.InPhase(PhaseDetach)
	switch o, primary := e.Operation, e.UpPrimary(); {
	case e.Disk != nil, slices.ContainsFunc(e.Backends, func(b Backend) bool { return b.Agent == "" }):
		return errors.New("the cluster has a DRBD disk or a server without an agent" + byHand)
	case e.LastPrimary() == "":
		return errors.New("the cluster has no record of a primary" + byHand)
	case o != nil && !seeksCandidate:
		return fmt.Errorf("%s is under way", o.Kind.Indefinite())
	case primary != nil && primary != b:
		return fmt.Errorf("the primary is %s: run the command on its host", primary.Name)
	case b.Status == StatusDetached:
		return fmt.Errorf("%s is detached: attach it, or run the command on another host", b.Name)
	case b.Rebuild || b.Recovery != nil:
		return fmt.Errorf("%s has not been rebuilt yet%s", b.Name, byHand)
	case e.Upgrade != nil && e.Upgrade.AwaitsRebuild():
		return errors.New("a server has not been rebuilt since the major upgrade" + byHand)
	}
	e.addEvent(Event{Kind: EventRestoreBegins, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
	e.Restore, e.Operation, e.Restart = &Restore{Backend: b.Name, Since: e.at, Served: e.UpPrimary() != nil}, nil, nil
	e.clearPrimary(c)
	for i := range e.Backends {
		if other := &e.Backends[i]; other.Status == StatusUp || other.Status == StatusRecovering {
			other.Recovery = nil
			e.setStatusAndRole(other, StatusWaiting, other.Role)
		}
	}
	return nil
}

// discardRestore only advances the epoch. That proves that the attempt has not been accepted, and invalidates a
// KindAcceptRestore that is still on its way.
func (e *edit) discardRestore(b *Backend, c Command) error {
	e.addEvent(Event{Kind: EventRestoreDiscarded, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
	return nil
}

// acceptRestore makes the stopped server b the cluster's data. A former primary on another host is detached, so that
// only an operator deletes its data.
func (e *edit) acceptRestore(b *Backend, c Command) error {
	switch {
	case c.Expect == 0:
		return errMissingExpect
	case c.SystemID != e.SystemID || c.Timeline <= e.Timeline:
		return fmt.Errorf("%s has timeline %d of system %d, want one after timeline %d of system %d", b.Name, c.Timeline, c.SystemID, e.Timeline, e.SystemID)
	}
	e.addEvent(Event{Kind: EventRestoreAccepted, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
	why := Command{Cause: &cause.Cause{Code: cause.DataReplaced, Backend: b.Name}}
	if old := e.Backend(e.Former); old != b {
		if err := e.detach(old, why); err != nil {
			return err
		}
	}
	e.rebuildOthers(b, why)
	for i := range e.Backends {
		// The newest backup may be later than the target, and a mount point can only be rebuilt in place.
		if other := &e.Backends[i]; other != b && other.Status != StatusDetached {
			other.Recovery = &Recovery{ID: e.Epoch, InPlace: true, FromPrimary: true}
			e.setStatusAndRole(other, StatusRecovering, RoleUnknown)
		}
	}
	e.Former, e.Timeline, e.History, e.Restored, e.Overwritten = b.Name, c.Timeline, slices.Clone(c.History), false, false
	e.Marks, e.Interruption = Marks{Lease: e.Marks.Lease}, &Interruption{Since: e.Restore.Since, Cause: why.Cause}
	e.forgetStandbys()
	e.resetGuarantee(false)
	e.moveSlots(c.Timeline, true)
	e.Restore = nil
	e.startAgain(b, c)
	return nil
}

// cancelRestore ends the restore after b has got its old data back. With Forced, its host is lost instead, and may
// return with any data.
func (e *edit) cancelRestore(b *Backend, c Command) error {
	if c.Expect == 0 {
		return errMissingExpect
	}
	served := e.Restore.Served
	e.Restore = nil
	e.addEvent(Event{Kind: EventRestoreCanceled, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
	if c.Forced {
		e.setRebuild(b, c)
		return e.detach(b, c)
	}
	if served {
		e.startAgain(b, c)
	}
	return nil
}

// startAgain enters the last phase of a restart of the former primary b. No failover can overtake that start.
func (e *edit) startAgain(b *Backend, c Command) {
	e.Operation = &Operation{
		ID: e.Epoch, Kind: Switchover, Phase: PhaseRestart, Old: b.Name, Target: b.Name, Began: e.at, Since: e.at, Reason: c.Reason, Cause: c.Cause,
	}
}
