package cluster

import (
	"cmp"
	"slices"
	"time"
)

// CopyWait is how long a protected slot may lack a ready copy before that is a problem. Commands wait as long.
const CopyWait = time.Minute

// LogicalReport is an agent's report on the logical slots of its server.
type LogicalReport struct {
	Slots []SlotState `json:"slots,omitempty"`
	// Timeline is the timeline on which the server is the recorded primary. If it is 0, so are the other fields.
	Timeline uint32 `json:"timeline,omitempty"`
	// CanCopy is true if the server's version can copy slots to its standbys. A member of release 1.5.0 does not report it.
	CanCopy bool `json:"can_copy,omitempty"`
	// Streaming lists the backends that confirm WAL. Gone lists those that have not done so for some seconds.
	Streaming []string `json:"streaming,omitempty"`
	Gone      []string `json:"gone,omitempty"`
	// InForce is Logical.ID once consumers wait for Logical.Standbys, and those have all WAL from before that.
	InForce uint64 `json:"in_force,omitempty"`
	// Lapsed is true if synchronized_standby_slots lacks one of Logical.Holders, or its slot is unusable.
	Lapsed bool `json:"lapsed,omitempty"`
	// Consumed is the ID of the running upgrade once that need not wait for consumers: the clients are drained and
	// every consumer has confirmed their commits, or there are no slots that the upgrade could keep.
	Consumed uint64 `json:"consumed,omitempty"`
}

// SlotState is a permanent logical slot of a server. The slots of a subscription's initial copy are left out.
type SlotState struct {
	Name     string `json:"name"`
	Database string `json:"database,omitempty"`
	Plugin   string `json:"plugin,omitempty"`
	Consumer string `json:"consumer,omitempty"` // application_name or else role of the session that uses the slot
	Retained uint64 `json:"retained,omitempty"` // bytes of WAL
	Failover bool   `json:"failover,omitempty"`
	Synced   bool   `json:"synced,omitempty"` // the slot was created as a copy
	Invalid  bool   `json:"invalid,omitempty"`
	// Overdue is true on the primary if SlotCopies.Missing has not been empty for CopyWait.
	Overdue bool `json:"overdue,omitempty"`
}

// Valid returns the named slot, or nil if it does not exist or is invalidated. r may be nil.
func (r *LogicalReport) Valid(name string) *SlotState {
	if r == nil {
		return nil
	}
	if i := slices.IndexFunc(r.Slots, func(s SlotState) bool { return s.Name == name && !s.Invalid }); i >= 0 {
		return &r.Slots[i]
	}
	return nil
}

// SlotCopies is a slot of the primary with the state of its copies.
type SlotCopies struct {
	SlotState
	Protected bool     // failover.logical_slots asks pgproxy to protect it
	Ready     []string // backends on which the slot would survive a promotion
	Missing   []string // the other standbys that are up and can be promoted; empty unless Protected
}

// PrimarySlots returns the slots of the last primary according to its agent's report. Without one, it returns the
// recorded slots, with only their names.
func (all Reports) PrimarySlots(s *State) (slots []SlotState) {
	if r := all.logical(s.Backend(s.Primary)); r != nil && r.Timeline == s.Timeline {
		return r.Slots
	}
	for _, name := range s.Logical.Names() {
		slots = append(slots, SlotState{Name: name})
	}
	return slots
}

func (all Reports) logical(b *Backend) *LogicalReport {
	if b == nil || all[b.Agent].Local == nil || all[b.Agent].Local.Backend != b.Name {
		return nil
	}
	return all[b.Agent].Local.Logical
}

// SlotCopies finds the copies of the valid ones among the primary's slots.
func (all Reports) SlotCopies(s *State, slots []SlotState) (found []SlotCopies) {
	record := cmp.Or(s.Logical, new(Logical))
	for _, slot := range slots {
		if slot.Invalid {
			continue
		}
		recorded := record.Slot(slot.Name)
		c := SlotCopies{SlotState: slot, Protected: recorded.Protected || record.Mode == SlotsAll}
		for i := range s.Backends {
			b := &s.Backends[i]
			mayBePromoted := s.UpStandby(b.Name) != nil && b.Agent != "" && b.Preference.Promotable()
			switch own := all.logical(b).Valid(slot.Name); {
			case b.Name == s.LastPrimary():
			case s.Shares(s.LastPrimary(), b.Name), own != nil && s.copySurvives(record, recorded, own, b.Name):
				c.Ready = append(c.Ready, b.Name)
			case c.Protected && mayBePromoted:
				c.Missing = append(c.Missing, b.Name)
			}
		}
		found = append(found, c)
	}
	return found
}

// copySurvives reports whether a standby's copy of a recorded slot would survive the promotion of that standby (S13).
func (s *State) copySurvives(record *Logical, recorded LogicalSlot, copied *SlotState, standby string) bool {
	switch {
	case record.Mode == SlotsOff: // pgproxy drops no slot
		return true
	case !copied.Synced:
		return false
	case s.Format < Release110: // no holders are recorded
		return true
	}
	return recorded.Held && record.Holds(standby)
}

// LostBy returns the slots that would not survive the promotion of a backend.
func LostBy(slots []SlotCopies, backend string) []SlotCopies {
	return slices.DeleteFunc(slices.Clone(slots), func(c SlotCopies) bool { return slices.Contains(c.Ready, backend) })
}
