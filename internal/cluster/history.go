package cluster

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// MaxChanges is the maximum length of State.Changes.
const MaxChanges = 50

// Change records one change of the primary. If writes were interrupted and the same primary continued, From
// equals To.
type Change struct {
	At       time.Time     `json:"at"`             // time at which To began to accept writes
	From     string        `json:"from,omitempty"` // previous primary; empty if there was none
	To       string        `json:"to"`
	Timeline uint32        `json:"timeline"`
	Kind     OperationKind `json:"kind,omitempty"`   // OperationUnknown if no operation caused the change
	Reason   string        `json:"reason,omitempty"` // why writes stopped
	Cause    *cause.Cause  `json:"cause,omitempty"`  // takes the place of Reason
	NoWrites time.Duration `json:"no_writes,omitempty"`
	// Lost is the WAL of From that To does not have. It is nil while that is unknown, for example until From
	// has rejoined. It is immutable.
	Lost *Loss `json:"lost,omitempty"`
	// Unknown or UnknownCause is the reason why Lost could not be determined. Both are empty if Lost is set or may
	// still be determined.
	Unknown      string       `json:"unknown,omitempty"`
	UnknownCause *cause.Cause `json:"unknown_cause,omitempty"`
	// Outage is true if this entry also ends a period in which clients could not write. At is then the time
	// of the first commit after that period.
	Outage bool `json:"outage,omitempty"`
	// Upgrade describes the upgrade that caused the change, if Kind is MajorUpgrade.
	Upgrade *Upgrade `json:"upgrade,omitempty"`
	// Unlogged is true if the change has emptied unlogged tables. It requires Release140, and below Release160 it is set only
	// by the switchovers that have Operation.Unlogged.
	Unlogged bool `json:"unlogged,omitempty"`

	// The remaining fields require Release160.
	Order   *Order `json:"order,omitempty"`
	InPlace bool   `json:"in_place,omitempty"` // the switchover was a restart of the primary
	// Protected is true if synchronous replication guarantees that To has every acknowledged commit. Lost then counts
	// only commits that no client has seen succeed.
	Protected bool `json:"protected,omitempty"`
	// LastCommit is Promoted.LastCommit, if later commits may be missing.
	LastCommit time.Time `json:"last_commit,omitzero"`
}

// Promoted is what the agent of a promoted server contributes to the Change.
type Promoted struct {
	// LastCommit is when the last transaction that the server has replayed ended, on the clock of its primary. Every
	// commit that the server lacks was acknowledged later. It is zero if the server has replayed none since its start.
	LastCommit time.Time `json:"last_commit,omitzero"`
	Unlogged   bool      `json:"unlogged,omitempty"` // the server has unlogged relations
}

// EmptiedUnlogged reports whether the change has emptied unlogged tables.
func (c Change) EmptiedUnlogged() bool {
	if c.Upgrade == nil || c.Upgrade.Committed {
		return c.Unlogged
	}
	return c.From != c.To || c.Upgrade.Crashed
}

// Loss is the amount of WAL that a former primary had and the new primary does not have. That WAL is
// discarded, whether or not its commits were acknowledged.
type Loss struct {
	Transactions uint64 `json:"transactions"` // number of committed transactions
	Bytes        uint64 `json:"bytes"`        // size of the WAL
}

// Interruption describes the current period in which no primary accepts writes.
type Interruption struct {
	Since  time.Time     `json:"since"`
	Kind   OperationKind `json:"kind,omitempty"`
	Reason string        `json:"reason,omitempty"`
	Cause  *cause.Cause  `json:"cause,omitempty"`
}

// acceptsWrites reports whether there is a primary for new transactions. It ignores a pause.
func (s *State) acceptsWrites() bool {
	return s.Primary != "" && !s.Operation.InPhase(PhaseDrain)
}

// recordChange compares the new State with the previous one. It starts an Interruption when writes stop, and
// adds a Change when they resume or the primary changes.
func (e *edit) recordChange(before *State, c Command) {
	if e.Format < Release020 {
		return
	}
	if was, is := before.acceptsWrites(), e.acceptsWrites(); was && !is {
		i := Interruption{Since: e.at.Add(-c.Silent), Reason: c.Reason, Cause: c.Cause}
		if o := e.Operation; o != nil {
			i.Kind, i.Reason, i.Cause = o.Kind, o.Reason, o.Cause
		} else if old := before.Backend(before.Primary); old.Status == StatusDown && old.Since.Before(i.Since) && e.Format >= Release101 {
			// Writes stopped when the primary went down, and not when it returned as a standby.
			i.Since = old.Since
		}
		e.Interruption = &i
	} else if uninterrupted := was && before.Primary == e.Primary && before.Timeline == e.Timeline; !is || uninterrupted {
		return
	}
	if !e.acceptsWrites() {
		return
	}
	change := Change{At: e.at, From: before.LastPrimary(), To: e.Primary, Timeline: e.Timeline}
	if i := e.Interruption; i != nil {
		change.Kind, change.Reason, change.Cause, change.NoWrites = i.Kind, i.Reason, i.Cause, max(e.at.Sub(i.Since), 0)
	} else if old := before.Backend(before.Primary); old != nil && old.Status == StatusDown && e.Format >= Release100 {
		// Another tool has promoted the new primary, so no Interruption was recorded. Count from the time
		// when the old primary went down.
		change.NoWrites = e.at.Sub(old.Since)
	}
	if o := before.Operation; o != nil && change.From != change.To {
		change.Unlogged = o.Unlogged
	}
	if e.Forsaken(change.From) {
		change.Kind = MajorUpgrade
	}
	if change.Kind == MajorUpgrade && e.Upgrade != nil {
		change.Upgrade = new(*e.Upgrade)
		change.Upgrade.Old = nil // The settings may be large or secret.
	}
	otherLineage := before.SystemID != e.SystemID || before.Timeline > e.Timeline
	overridden := c.Override && otherLineage
	renewed := c.Renew && e.Format >= Release110
	restored := e.Format >= Release130 && change.Cause.Is(cause.DataReplaced)
	dataReplaced := overridden || renewed || restored
	if dataReplaced && change.From != "" {
		change.Unknown, change.UnknownCause = e.stored(&cause.Cause{Code: cause.DataReplaced, Backend: change.To})
	} else if e.Forsaken(change.From) {
		change.UnknownCause = &cause.Cause{Code: cause.Downgraded}
	} else if before.Restored {
		change.Unknown, change.UnknownCause = e.stored(&cause.Cause{Code: cause.OldWALGone, Backend: change.From})
	} else if change.From == change.To || before.Operation.planned() {
		// Nothing is lost if the same server continues, or if a switchover has sent all WAL to the new
		// primary.
		change.Lost = &Loss{}
	} else if before.OnDisk(change.From) {
		// The old primary was on a DRBD disk. A move to the other DRBD host loses nothing, unless an operator
		// has accepted a loss. In that case, or if a standby took over, the loss is unknown, because the old
		// disk is not mounted and its WAL cannot be compared.
		if change.Lost = new(Loss); !before.OnDisk(change.To) || before.lossAccepted(change.To) {
			change.Lost = nil
			change.Unknown, change.UnknownCause = e.stored(&cause.Cause{Code: cause.DiskGivenUp, Backend: change.From})
		}
	}
	if e.Format >= Release160 {
		change.addAccount(before, c)
	}
	e.Interruption = nil
	e.addChange(change)
}

// addAccount records who has decided on the change that cmd completes, and what it may have cost.
func (c *Change) addAccount(before *State, cmd Command) {
	o := before.Operation
	c.InPlace = o.Is(Switchover) && o.InPlace()
	if cmd.Kind == KindAdoptPrimary {
		c.Order = newOrder("adopt", cmd.Cause, cmd.Reason)
	}
	if c.Order == nil && o.Is(Failover) {
		c.Order = before.decidingOrder(c.To)
	}
	if c.From == c.To {
		return
	}
	undetermined := c.Lost == nil && c.Unknown == "" && c.UnknownCause == nil
	c.Protected = undetermined && before.guaranteesCommitsTo(c.To)
	if cmd.Promoted == nil {
		return
	}
	if c.Lost == nil && !c.Protected {
		c.LastCommit = cmd.Promoted.LastCommit.UTC().Round(0)
	}
	// An operator's switchover has looked for rows. A DRBD disk keeps them after a clean shutdown.
	keptOrChecked := o.planned() && (cause.Of(o.Cause, o.Reason).Is(cause.Ordered) || before.Shares(c.From, c.To))
	c.Unlogged = c.Unlogged || cmd.Promoted.Unlogged && !keptOrChecked
}

// guaranteesCommitsTo reports whether the current failover promotes the given standby under rules that leave it every
// acknowledged commit (S5). An operator lifts those rules by accepting a loss, or by detaching synchronous standbys.
func (s *State) guaranteesCommitsTo(standby string) bool {
	old := s.Backend(s.LastPrimary())
	if s.Guarantee == nil || old == nil || !s.Operation.Promotes(standby) || s.hadAcceptedLossFor(standby) {
		return false
	}
	detached := 0
	for _, name := range s.Sync.Standbys {
		if b := s.Backend(name); b == nil || b.Status == StatusDetached {
			detached++
		}
	}
	enoughCompared := s.Sync.Method != SyncNone && detached < min(s.Sync.Num, len(s.Sync.Standbys))
	commitsWaited := s.Guarantee.Suspended.IsZero() && !s.weakened(old)
	return enoughCompared && commitsWaited
}

// addChange appends an entry to Changes, and drops the oldest entry if the list is full. If outages fill half
// of the list, it drops the oldest outage instead, so that many short outages do not push out the failovers.
func (e *edit) addChange(change Change) {
	e.Changes = append(slices.Clone(e.Changes), change)
	if len(e.Changes) <= MaxChanges {
		return
	}
	var outages []int
	for i := range e.Changes {
		if e.Changes[i].OnlyOutage() {
			outages = append(outages, i)
		}
	}
	oldest := 0
	if len(outages) >= MaxChanges/2 {
		oldest = outages[0]
	}
	e.Changes = slices.Delete(e.Changes, oldest, oldest+1)
}

// recordLoss records how much WAL the former primary b had that its successor does not have.
func (e *edit) recordLoss(b *Backend, c Command) error {
	if c.Lost == nil && c.Reason == "" && c.Cause == nil {
		return errors.New("the command has neither a loss nor a reason")
	}
	for i, change := range slices.Backward(e.Changes) {
		if change.From != b.Name || change.To == b.Name {
			continue
		}
		switch {
		case change.Lost != nil:
		case c.Lost == nil && change.Unknown == "" && change.UnknownCause == nil:
			e.Changes = slices.Clone(e.Changes)
			e.Changes[i].Unknown, e.Changes[i].UnknownCause = c.Reason, c.Cause
			e.addEvent(Event{Kind: EventDiscarded, Backend: b.Name, Detail: "it is not known what is", Reason: c.Reason, Cause: c.Cause})
		case c.Lost != nil:
			lost := *c.Lost
			e.Changes = slices.Clone(e.Changes)
			e.Changes[i].Lost, e.Changes[i].Unknown, e.Changes[i].UnknownCause = &lost, "", nil
			event := Event{Kind: EventDiscarded, Backend: b.Name, Detail: "nothing is", Reason: change.To + " has all that it had"}
			if lost != (Loss{}) {
				what := "transactions"
				if lost.Transactions == 1 {
					what = "transaction"
				}
				event.Detail = fmt.Sprintf("%d bytes are", lost.Bytes)
				event.Reason = fmt.Sprintf("%d %s that %s did not get", lost.Transactions, what, change.To)
			}
			e.addEvent(event)
		}
		return nil
	}
	return nil
}
