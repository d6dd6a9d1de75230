package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// errMissingExpect rejects a command that must state its expected epoch in Command.Expect but does not. A
// step of a failover or switchover, for example, is valid only for the State on which it was decided (S3).
var errMissingExpect = errors.New("the command has no expected epoch")

// begin starts a failover or switchover. A failover removes the primary from the State in the same Raft log
// entry, so that members stop using it immediately (S2). A switchover starts while the primary is still in
// use.
func (e *edit) begin(old *Backend, c Command) error {
	if e.Operation != nil {
		return fmt.Errorf("%s is under way", e.Operation.Kind.Indefinite())
	}
	o := Operation{Kind: c.Operation, Old: old.Name, Target: c.Target, Began: e.at, Since: e.at, Reason: c.Reason, Cause: c.Cause, Unlogged: c.Unlogged}
	switch c.Operation {
	case Failover:
		if old.Name != e.LastPrimary() {
			return fmt.Errorf("%s is not the primary", old.Name)
		}
		if c.Override && e.Backend(c.Target) == nil {
			return fmt.Errorf("no backend %q", c.Target)
		}
		o.Phase = PhaseBarrier
		e.clearPrimary(c)
		if old.Status == StatusUp {
			e.setStatusAndRole(old, StatusDown, RoleUnknown)
		}
	case Switchover:
		if c.Cause.Is(cause.Updated) {
			if err := e.restartAfterUpdate(c); err != nil {
				return err
			}
		}
		if err := e.checkTarget(old, c.Target); err != nil {
			return err
		}
		if o.Phase = PhaseCheckpoint; e.Format < Release020 {
			o.Phase = PhaseDrain
		}
	case MajorUpgrade:
		if err := e.checkUpgrade(old, c); err != nil {
			return err
		}
		o.Phase = PhaseCheckpoint
	case OperationUnknown:
		return fmt.Errorf("the command names no operation: %w", ErrUnknown)
	default:
		return fmt.Errorf("operation %d: %w", c.Operation, ErrUnknown)
	}
	e.addEvent(Event{Kind: operationEvents[c.Operation].begins, Backend: old.Name, Reason: c.Reason, Cause: c.Cause})
	o.ID, o.Prepared = e.Epoch, c.Override && o.Kind.Planned()
	e.Operation = &o
	if c.Override && o.Kind == Failover {
		e.recordAcceptedLoss(c.Target, c)
	}
	if o.Kind == MajorUpgrade {
		e.Upgrade = &Upgrade{ID: o.ID, Version: c.Upgrade.Version, MaxPause: c.Upgrade.MaxPause, Shared: c.Upgrade.Shared, Link: c.Upgrade.Link}
	}
	e.recordWALEnds(c)
	return nil
}

// recordWALEnds merges c.Logs into the State, keeping the highest WAL position of each backend.
func (e *edit) recordWALEnds(c Command) {
	e.Logs = slices.Clone(e.Logs)
	for _, l := range c.Logs {
		if i := slices.IndexFunc(e.Logs, func(k KnownLog) bool { return k.Backend == l.Backend }); i < 0 {
			e.Logs = append(e.Logs, l)
		} else {
			e.Logs[i].End = max(e.Logs[i].End, l.End)
		}
	}
}

func (e *edit) checkTarget(old *Backend, target string) error {
	t := e.Backend(target)
	switch {
	case old.Name != e.Primary:
		return fmt.Errorf("%s is not the primary", old.Name)
	case t == nil:
		return fmt.Errorf("no backend %q", target)
	case t.Name == e.Primary && e.mayRestartInPlace(t.Name):
		// A rolling restart restarts the primary in place (see Operation.InPlace).
	case t.Name == e.Primary:
		return fmt.Errorf("%s is the primary", t.Name)
	case e.Shares(old.Name, t.Name):
		if why := e.Disk.MayHold(t.Name); why != "" {
			return errors.New(why)
		}
	case e.OnDisk(old.Name):
		// A switchover from a DRBD host to a streaming standby is not allowed. The old primary could not
		// rejoin as a standby, because DRBD would replicate its disk to the other host as well.
		return errStandbyNeedsAcceptLoss(t.Name, old.Name)
	case e.OnDisk(t.Name):
		return errDiskOutdated(t.Name, old.Name)
	case t.Status != StatusUp || t.Role != RoleStandby || t.Rebuild:
		return fmt.Errorf("%s has status %s and role %s, but the target must be a standby that is up", t.Name, t.Status, t.Role)
	}
	return nil
}

// advance moves the operation to its next phase.
func (e *edit) advance(c Command) error {
	if c.Expect == 0 {
		return errMissingExpect
	}
	if e.Operation == nil {
		return errors.New("no operation is under way")
	}
	o := *e.Operation
	forced := o.Phase == PhaseStop && c.Phase == PhaseDetach
	needsNewerFormat := forced && e.Format < Release101
	if !o.canAdvanceTo(c.Phase) || o.Phase == PhasePromote || needsNewerFormat {
		return fmt.Errorf("%s cannot advance from phase %s to %s", o.Kind.Indefinite(), o.Phase, c.Phase)
	}
	// The old primary cannot shut down cleanly, so the switchover continues as a failover. That promotes the
	// most advanced standby (S5), and prefers Target only in a tie.
	if forced {
		o.Kind = Failover
	}
	if c.Phase == PhasePromote {
		b := e.Backend(c.Backend)
		switch {
		case b == nil:
			return fmt.Errorf("no backend %q", c.Backend)
		case e.barsPromotion(b):
			return fmt.Errorf("%s cannot be promoted (status: %s, needs a rebuild: %t)", b.Name, b.Status, b.Rebuild)
		case o.Kind.Planned() && !o.switchesTo(b.Name):
			return fmt.Errorf("%s is not the target %s", b.Name, o.Target)
		}
		if err := e.transferDisk(o.Old, b); err != nil {
			return err
		}
		if c.Chosen != nil {
			if err := e.checkChosen(c.Chosen, b.Name); err != nil {
				return err
			}
		}
		o.Candidate, o.Chosen, o.Slots = b.Name, c.Chosen, c.Slots
		if b.Recovery != nil {
			b.Recovery = nil
			e.setStatusAndRole(b, StatusWaiting, RoleStandby)
			e.addEvent(Event{Kind: EventRecoveryFailed, Backend: b.Name, Reason: "it is promoted with its old data"})
		}
	}
	if c.Phase == PhasePromote || c.Phase == PhaseRestart || forced {
		e.rollBackUpgrade(c)
	}
	if o.Phase == PhaseConvert && c.Phase == PhasePromote {
		e.setAside(e.Backend(o.Old))
	}
	failed := c.Reason != "" || c.Cause != nil
	restartsAsPlanned := c.Phase == PhaseRestart && o.InPlace() && !failed
	// The old primary is stopped now, and reads its files when it starts again.
	if c.Phase == PhasePromote || restartsAsPlanned {
		e.markRestarted(o.Old)
	}
	if o.Phase == PhaseDrain {
		why := Command{Reason: o.Kind.String()}
		if o.Kind == MajorUpgrade {
			why = Command{Cause: &cause.Cause{Code: cause.Upgrade}}
		}
		e.clearPrimary(why)
	}
	o.Phase, o.Since, o.Forced, o.CatchUp = c.Phase, e.at, o.Forced || c.Forced, nil
	e.Operation = &o
	e.recordWALEnds(c)
	e.addEvent(Event{Kind: operationEvents[o.Kind].step, Backend: c.Backend, Detail: c.Phase.String(), Reason: c.Reason, Cause: c.Cause})
	return nil
}

// barsPromotion reports whether the record of b rules out its promotion. Since Release020, a server keeps its old data
// during a rebuild, and may be promoted with it (S5).
func (s *State) barsPromotion(b *Backend) bool {
	oldDataGone := b.Status == StatusRecovering && s.Format < Release020
	return b.Rebuild || b.Status == StatusDetached || oldDataGone
}

// abandon gives up on a standby that was ordered to promote itself. Its promotion may still complete, with
// the same timeline number that the next promoted standby gets. The server therefore needs a new base backup
// before it can rejoin (S6).
func (e *edit) abandon(b *Backend, c Command) error {
	if c.Expect == 0 {
		return errMissingExpect
	}
	if e.Operation == nil || e.Operation.Phase != PhasePromote || e.Operation.Candidate != b.Name {
		return fmt.Errorf("%s is not being promoted", b.Name)
	}
	o := *e.Operation
	o.Phase, o.Candidate, o.Chosen, o.Slots, o.Since = PhaseDetach, "", nil, nil, e.at
	if o.Kind.Planned() {
		// The switchover's target cannot be promoted. The old primary is stopped and the other standbys may
		// have less WAL, so continue as a failover.
		o.Kind, o.Target = Failover, ""
	}
	e.Operation = &o
	// Do not mark a DRBD host to be rebuilt, because it shares its data with the other host.
	if e.OnDisk(b.Name) {
		e.addEvent(Event{Kind: EventFailoverStep, Backend: b.Name, Detail: o.Phase.String(), Reason: c.Reason, Cause: c.Cause})
		return nil
	}
	b.Rebuild = true
	if b.Status != StatusDown {
		e.setStatusAndRole(b, StatusQuarantined, b.Role)
	}
	event := Event{Kind: EventNodeToRebuild, Backend: b.Name, Reason: strings.TrimSuffix("its promotion was given up: "+c.Reason, ": ")}
	if c.Cause != nil {
		event.Reason, event.Cause = "", &cause.Cause{Code: cause.PromotionGivenUp, Inner: c.Cause}
	}
	e.addEvent(event)
	return nil
}

// end aborts the failover or switchover. That is not allowed while a standby is being promoted, because it
// would then be unknown whether that server has started the next timeline.
func (e *edit) end(c Command) error {
	if c.Expect == 0 {
		return errMissingExpect
	}
	o := e.Operation
	if o == nil {
		return errors.New("no operation is under way")
	}
	if o.Phase == PhasePromote {
		return fmt.Errorf("%s is being promoted", o.Candidate)
	}
	e.rollBackUpgrade(c)
	e.Operation = nil
	e.addEvent(Event{Kind: operationEvents[o.Kind].ended, Backend: o.Old, Reason: c.Reason, Cause: c.Cause})
	return nil
}

// assignAddress assigns a virtual IP to a member.
func (e *edit) assignAddress(c Command) error {
	i := slices.IndexFunc(e.Addresses, func(a Address) bool { return a.Address == c.Address })
	if i < 0 {
		return fmt.Errorf("no virtual IP %q", c.Address)
	}
	if e.Addresses[i].Holder == c.Member {
		return nil
	}
	e.Addresses = slices.Clone(e.Addresses)
	e.Addresses[i].Holder, e.Addresses[i].Since = c.Member, e.at
	e.addEvent(Event{Kind: EventAddressHeld, Detail: c.Address + " held by " + cmp.Or(c.Member, "nobody"), Reason: c.Reason, Cause: c.Cause})
	return nil
}

func (e *edit) recordSync(c Command) error {
	for _, name := range c.Sync.Standbys {
		if e.Backend(name) == nil {
			return fmt.Errorf("no backend %q", name)
		}
	}
	if e.Operation != nil {
		return fmt.Errorf("%s is under way", e.Operation.Kind.Indefinite())
	}
	if c.Sync.Method > SyncAny {
		return fmt.Errorf("method %d: %w", c.Sync.Method, ErrUnknown)
	}
	if e.Sync.Equal(c.Sync) {
		return nil
	}
	next := c.Sync
	next.Standbys = slices.Clone(next.Standbys)
	e.Sync = next
	e.addEvent(Event{Kind: EventSynchronous, Backend: e.Primary, Detail: next.String(), Reason: c.Reason, Cause: c.Cause})
	return nil
}

func (e *edit) setFailover(c Command) error {
	if e.FailoverOff == c.Off {
		return nil
	}
	e.FailoverOff = c.Off
	kind := EventFailoverOn
	if c.Off {
		kind = EventFailoverOff
		e.withdrawAcceptedLoss()
	}
	e.addEvent(Event{Kind: kind, Reason: c.Reason, Cause: c.Cause})
	return nil
}

// pause pauses or resumes the primary. No new statement starts on a paused primary.
func (e *edit) pause(c Command) error {
	switch {
	case !c.Off && e.Paused != nil && !c.Until.IsZero():
		e.Paused = &Pause{Since: e.Paused.Since, Until: c.Until, Reason: e.Paused.Reason, Cause: e.Paused.Cause}
		e.addEvent(Event{Kind: EventPaused, Reason: c.Reason, Cause: c.Cause})
	case (e.Paused == nil) == c.Off:
		return nil
	case c.Off:
		e.Paused = nil
		e.addEvent(Event{Kind: EventResumed, Reason: c.Reason, Cause: c.Cause})
	default:
		e.Paused = &Pause{Since: e.at, Until: c.Until, Reason: c.Reason, Cause: c.Cause}
		e.addEvent(Event{Kind: EventPaused, Reason: c.Reason, Cause: c.Cause})
	}
	return nil
}

// raiseFormat raises the format level of the State, which is the version of its encoding. The level never
// decreases. A member that cannot read the new level stops.
func (e *edit) raiseFormat(c Command) error {
	if c.Format > Format {
		return fmt.Errorf("format %d: %w", c.Format, ErrUnknown)
	}
	if c.Format <= e.Format {
		return nil
	}
	if e.Format < Release100 && c.Format >= Release100 {
		e.leaveLegacy()
	}
	e.Format = c.Format
	e.addEvent(Event{Kind: EventFormat, Detail: fmt.Sprint(c.Format), Reason: c.Reason, Cause: c.Cause})
	return nil
}

// recover starts the rebuild of a backend from a new base backup. It normally does not set the Rebuild flag
// of a standby, because the flag forbids a promotion, and a failover may need the standby's old data until
// the backup replaces it. A rebuild in place does set the flag, because it removes the data first.
func (e *edit) recover(b *Backend, c Command) error {
	switch {
	case b.Name == e.Primary:
		return fmt.Errorf("%s is the primary", b.Name)
	case b.Agent == "":
		return fmt.Errorf("%s has no agent", b.Name)
	case e.OnDisk(b.Name):
		return fmt.Errorf("%s is on a DRBD disk, which DRBD resynchronizes without a rebuild", b.Name)
	case e.Operation.hasSuccessor(b.Name):
		return fmt.Errorf("%s is being promoted", b.Name)
	case e.Primary == "":
		return errors.New("there is no primary to copy from")
	case b.Status == StatusRecovering && b.Recovery.Failed == "" && b.Recovery.InPlace == c.InPlace:
		if !c.FromPrimary || b.Recovery.FromPrimary {
			return fmt.Errorf("%s is being recovered", b.Name)
		}
		// The request keeps its ID, so that pgproxy recover goes on waiting for it.
		b.Recovery = &Recovery{ID: b.Recovery.ID, InPlace: c.InPlace, FromPrimary: true}
		e.addEvent(Event{Kind: EventRecoveryBegins, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
		return nil
	}
	removesDataFirst := c.InPlace || e.Format < Release020
	neverStandby := b.Role != RoleStandby && b.Status != StatusRecovering
	b.Rebuild = b.Rebuild || removesDataFirst || neverStandby
	e.setStatusAndRole(b, StatusRecovering, RoleUnknown)
	e.addEvent(Event{Kind: EventRecoveryBegins, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
	b.Recovery = &Recovery{ID: e.Epoch, InPlace: c.InPlace, FromPrimary: c.FromPrimary}
	return nil
}

func (e *edit) recoverFailed(b *Backend, c Command) error {
	if b.Status != StatusRecovering {
		return fmt.Errorf("%s is %s", b.Name, b.Status)
	}
	if b.Recovery.Failed == c.Reason {
		return nil
	}
	b.Recovery = &Recovery{ID: b.Recovery.ID, InPlace: b.Recovery.InPlace, Failed: c.Reason, FromPrimary: b.Recovery.FromPrimary}
	e.addEvent(Event{Kind: EventRecoveryFailed, Backend: b.Name, Reason: c.Reason})
	return nil
}

// recovered clears the Rebuild mark of a server that has been rebuilt and is streaming.
func (e *edit) recovered(b *Backend, c Command) error {
	if b.Status != StatusRecovering {
		return fmt.Errorf("%s is %s", b.Name, b.Status)
	}
	e.endRebuild(b, c)
	return nil
}

func (e *edit) endRebuild(b *Backend, c Command) {
	b.Rebuild, b.Recovery, b.Damage = false, nil, Damage{}
	e.setStatusAndRole(b, StatusWaiting, RoleUnknown)
	e.addEvent(Event{Kind: EventNodeRecovered, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
	e.setFlushed(e.Marks.Flushed, b.Name)
	e.suspendAfterRebuild(b)
	e.clearSetAside(b.Name)
	e.forgetOldVersion()
}
