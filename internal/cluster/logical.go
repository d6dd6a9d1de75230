package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"
)

// SlotMode is the value of failover.logical_slots. The leader records the empty value as SlotsAll where that is
// possible. Elsewhere it acts as SlotsFlagged.
type SlotMode string

// The values of failover.logical_slots.
const (
	SlotsFlagged SlotMode = "flagged" // protect the slots that have PostgreSQL's failover flag
	SlotsAll     SlotMode = "all"     // also set that flag on the other slots
	SlotsOff     SlotMode = "off"     // change no slot and no setting, and only report losses
)

// Logical is the record of the primary's logical replication slots. It is immutable, and its methods accept nil.
//
// The copy of a slot is safe to use after a failover only if its consumer has received no WAL that the new primary
// lacks. The primary therefore sends nothing to a consumer before Standbys have flushed it. A standby leaves Holders
// before it leaves that setting, and enters Holders only after the setting is in effect (S13).
type Logical struct {
	Mode  SlotMode      `json:"mode,omitempty"`
	Slots []LogicalSlot `json:"slots,omitempty"`
	// Unchecked is true from a change of the primary until its agent has reported which of Slots it has. With
	// Copied, only a copy counts then, because a consumer may already have created its slot again.
	Unchecked bool `json:"unchecked,omitempty"`
	Copied    bool `json:"copied,omitempty"`
	// ID increases when Standbys or the protected slots change. The agent reports it as LogicalReport.InForce.
	ID       uint64   `json:"id,omitempty"`
	Standbys []string `json:"standbys,omitempty"` // backends for the primary's synchronized_standby_slots
	// Holders are those of Standbys that have all WAL that the consumers of the held slots have received.
	Holders []string   `json:"holders,omitempty"`
	Lost    []LostSlot `json:"lost,omitempty"` // losses that no operator has acknowledged
}

// LogicalSlot is a permanent logical slot of the primary.
type LogicalSlot struct {
	Name      string `json:"name"`
	Protected bool   `json:"protected,omitempty"` // it has the failover flag, and pgproxy has it copied
	Held      bool   `json:"held,omitempty"`      // Logical.Holders have caught up since it became protected
}

// LostSlot is a logical slot whose consumer may have missed commits.
type LostSlot struct {
	Name        string    `json:"name"`
	At          time.Time `json:"at"`
	Timeline    uint32    `json:"timeline"`              // timeline of the first primary without the slot
	Invalidated bool      `json:"invalidated,omitempty"` // PostgreSQL has invalidated it; otherwise the primary has changed
	Drop        bool      `json:"drop,omitempty"`        // the primary of Timeline must drop its copy
}

// SlotPlan says what the promotion of Operation.Candidate does with the logical slots.
type SlotPlan struct {
	Lose     []string `json:"lose,omitempty"`     // slots whose copies are not known to be safe
	Standbys []string `json:"standbys,omitempty"` // Logical.Standbys of the new primary
}

// Protects reports whether at least one slot is protected.
func (l *Logical) Protects() bool {
	return l != nil && slices.ContainsFunc(l.Slots, func(s LogicalSlot) bool { return s.Protected })
}

// Holds reports whether the backend is one of Holders.
func (l *Logical) Holds(backend string) bool { return l != nil && slices.Contains(l.Holders, backend) }

// Slot returns the record of a slot, or the zero value if there is none.
func (l *Logical) Slot(name string) LogicalSlot {
	for _, s := range cmp.Or(l, new(Logical)).Slots {
		if s.Name == name {
			return s
		}
	}
	return LogicalSlot{}
}

// Names returns the names of the slots.
func (l *Logical) Names() (names []string) {
	for _, s := range cmp.Or(l, new(Logical)).Slots {
		names = append(names, s.Name)
	}
	return names
}

// LostNames returns the names of the lost slots for which which returns true.
func (l *Logical) LostNames(which func(LostSlot) bool) (names []string) {
	for _, s := range cmp.Or(l, new(Logical)).Lost {
		if which(s) {
			names = append(names, s.Name)
		}
	}
	return names
}

// Lose adds a loss to a copy of the record. It replaces an earlier loss of that name. Apply fills in its time.
func (l *Logical) Lose(lost LostSlot) {
	l.Lost = append(slices.DeleteFunc(slices.Clone(l.Lost), func(s LostSlot) bool { return s.Name == lost.Name }), lost)
}

// describe returns the detail of an EventSlots. Apply stores it, so the wording must not change.
func (l *Logical) describe() string {
	text := cmp.Or(shortList(l.Names()), "none")
	switch {
	case !l.Protects():
		return text
	case len(l.Standbys) == 0:
		return text + "; consumers wait for no standby"
	case slices.Equal(l.Holders, l.Standbys) && !slices.ContainsFunc(l.Slots, func(s LogicalSlot) bool { return s.Protected && !s.Held }):
		return text + "; consumers wait for " + strings.Join(l.Standbys, ", ")
	}
	return text + "; consumers are to wait for " + strings.Join(l.Standbys, ", ")
}

// storeLogical replaces the record, and adds an event for each new loss. It reports whether the record has changed.
func (e *edit) storeLogical(next Logical) bool {
	// Store empty values as nil, which is what decoding a snapshot yields.
	next.Slots, next.Lost = append([]LogicalSlot(nil), next.Slots...), append([]LostSlot(nil), next.Lost...)
	next.Standbys, next.Holders = append([]string(nil), next.Standbys...), append([]string(nil), next.Holders...)
	for i := range next.Lost {
		if lost := &next.Lost[i]; lost.At.IsZero() {
			lost.At = e.at
			e.addEvent(Event{Kind: EventSlotLost, Detail: lost.Name})
		}
	}
	before := e.Logical
	if e.Logical = &next; len(next.Slots)+len(next.Lost) == 0 {
		e.Logical = nil
	}
	return !reflect.DeepEqual(before, e.Logical)
}

// recordLogical handles KindLogical.
func (e *edit) recordLogical(c Command) error {
	switch {
	case c.Expect == 0:
		return errMissingExpect
	case c.Logical == nil:
		return errors.New("the command has no logical slots")
	case e.Operation.BarrierBegun():
		return fmt.Errorf("%s is under way", e.Operation.Kind.Indefinite())
	}
	if e.storeLogical(*c.Logical) {
		e.addEvent(Event{Kind: EventSlots, Backend: e.Primary, Detail: c.Logical.describe()})
	}
	return nil
}

// forgetSlots acknowledges the losses of the slots in c.Due.
func (e *edit) forgetSlots(c Command) error {
	next := *cmp.Or(e.Logical, new(Logical))
	for _, name := range c.Due {
		i := slices.IndexFunc(next.Lost, func(s LostSlot) bool { return s.Name == name })
		if i < 0 {
			return fmt.Errorf("no logical slot %q is reported as lost", name)
		}
		next.Lost = slices.Delete(slices.Clone(next.Lost), i, i+1)
		e.addEvent(Event{Kind: EventSlotForgotten, Detail: name, Reason: c.Reason, Cause: c.Cause})
	}
	e.storeLogical(next)
	return nil
}

// moveSlots updates the record for a primary on a new timeline. mayLack is true if it is from the same cluster, but may
// lack WAL of the previous one.
func (e *edit) moveSlots(timeline uint32, mayLack bool) {
	old := e.Logical
	if old == nil {
		return
	}
	var plan *SlotPlan
	if e.Operation != nil {
		plan = e.Operation.Slots
	}
	next := Logical{Mode: old.Mode, ID: max(old.ID, e.Epoch) + 1, Lost: old.Lost}
	for _, s := range old.Slots {
		switch {
		case plan != nil && slices.Contains(plan.Lose, s.Name):
			next.Lose(LostSlot{Name: s.Name, Timeline: timeline, Drop: true})
		case plan == nil && mayLack && old.Mode != SlotsOff:
			// Whoever promoted the server may know that the copy is safe, so only report it.
			next.Lose(LostSlot{Name: s.Name, Timeline: timeline})
		default:
			next.Slots, next.Unchecked = append(next.Slots, LogicalSlot{Name: s.Name, Protected: s.Protected}), true
		}
	}
	onlyCopiesCount := mayLack || old.Copied
	next.Copied = next.Unchecked && old.Mode != SlotsOff && onlyCopiesCount
	if plan != nil {
		next.Standbys = plan.Standbys
	}
	e.storeLogical(next)
}

// distrustHolders empties Logical.Holders, because the other members may have changed them.
func (e *edit) distrustHolders() {
	if e.Logical != nil {
		next := *e.Logical
		next.Holders, next.ID = nil, max(next.ID, e.Epoch)+1
		e.storeLogical(next)
	}
}
