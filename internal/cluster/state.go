package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/diskowner"
)

// Backend is one PostgreSQL server of the cluster.
type Backend struct {
	Name           string    `json:"name"`
	Address        string    `json:"address"` // host:port, or a socket directory and :port
	Weight         int       `json:"weight"`
	Agent          string    `json:"agent,omitempty"`
	MaxConnections int       `json:"max_connections,omitempty"` // of one member on that server; 0: no bound
	Storage        string    `json:"storage,omitempty"`         // drbd: it is one server with the other backend that has it, and this its host
	Status         Status    `json:"status"`
	Role           Role      `json:"role"`
	Rebuild        bool      `json:"rebuild,omitempty"`  // never routed to, comes back only by a base backup
	Recovery       *Recovery `json:"recovery,omitempty"` // of StatusRecovering only; never changed in place
	Since          time.Time `json:"since"`              // when Status or Role last changed
	Until          time.Time `json:"until,omitzero"`     // StatusDetached: for how long its operator expects that; zero: he has not said
	Listed         time.Time `json:"listed,omitzero"`    // when it last came into the Guarantee or left it, or that changed its method
}

// The levels of the encoding of State and Command that releases have. A State is written at its own level, which KindFormat raises
// when every member's program reads the higher one.
const (
	FirstRelease  = 2
	SecondRelease = 6 // Changes, Interruption, Logs, and one trouble for each backend
	ThirdRelease  = 7 // events and problems are data; Guarantee, Disk
	FourthRelease = 8 // outages in Changes, and the problems that come with them
	// Format is the highest level that this program reads. Use it only to reject newer data and to report what a member reads.
	// A condition on a feature names the release that introduced the feature, because Format changes.
	Format = FourthRelease
)

// State is the agreed truth about the cluster. It is immutable: Apply makes a new one.
type State struct {
	Epoch    uint64    `json:"epoch"`  // raised by every command that changed something
	Format   int       `json:"format"` // level of the encoding
	Backends []Backend `json:"backends"`
	Primary  string    `json:"primary,omitempty"` // name of the backend that takes writes; "" none
	// Former is the last primary while there is none. Of all servers it alone may
	// be the primary again on the recorded timeline.
	Former   string `json:"former,omitempty"`
	Timeline uint32 `json:"timeline,omitempty"` // of Primary or Former; never goes back
	// History is that of Timeline, oldest first; nil where nobody could read it.
	History      []Fork          `json:"history,omitempty"`
	PrimaryTerms []PrimaryTerm   `json:"reigns,omitempty"`    // the last maxPrimaryTerms, oldest first
	SystemID     uint64          `json:"system_id,omitempty"` // of all backends; 0 until a primary was adopted
	Replaced     uint64          `json:"replaced,omitempty"`  // system identifier before an operator has adopted another one
	Sync         Sync            `json:"sync,omitzero"`
	Guarantee    *Guarantee      `json:"guarantee,omitempty"` // nil: synchronous_standby_names is the operator's
	Disk         *diskowner.Disk `json:"disk,omitempty"`      // of the two backends that are one server; never changed in place
	Operation    *Operation      `json:"operation,omitempty"` // under way; never changed in place
	Addresses    []Address       `json:"addresses,omitempty"`
	FailoverOff  bool            `json:"failover_off,omitempty"` // an operator wants no failover
	Paused       *Pause          `json:"paused,omitempty"`       // an operator has the primary rest; never changed in place
	Problems     []Problem       `json:"problems,omitempty"`     // of now, oldest first
	Events       []Event         `json:"events,omitempty"`       // the last MaxEvents, oldest first
	Changes      []Change        `json:"changes,omitempty"`      // of the primary: the last MaxChanges, oldest first
	Interruption *Interruption   `json:"interruption,omitempty"` // nil: writes go on; never changed in place
	Outage       *Outage         `json:"outage,omitempty"`       // nil while clients can write
	// Logs are of the failovers since there was a primary. A new leader has heard nothing from a server that is lost, and
	// that may alone have what was acknowledged.
	Logs []KnownLog `json:"logs,omitempty"`
}

// LastPrimary returns the primary, or the last one while there is none; "" there has been none.
func (s *State) LastPrimary() string { return cmp.Or(s.Primary, s.Former) }

// Address returns the virtual address of that text, or nil.
func (s *State) Address(address string) *Address {
	for i := range s.Addresses {
		if s.Addresses[i].Address == address {
			return &s.Addresses[i]
		}
	}
	return nil
}

// Ancestor reports whether a server on that timeline with its log ending at end has
// a history that the recorded timeline continues: it can follow the primary
// without a rewind.
func (s *State) Ancestor(timeline uint32, end LSN) bool {
	left, ok := LeftAt(s.History, timeline)
	return timeline == s.Timeline || ok && end <= left
}

// LeftAt returns where a timeline with that history has left an earlier one; false: it does not come from that. A standby that
// was promoted before it had all of the timeline that it followed has left those before that one earlier than its history says.
func LeftAt(history []Fork, timeline uint32) (LSN, bool) {
	i := slices.IndexFunc(history, func(f Fork) bool { return f.Timeline == timeline })
	if i < 0 {
		return 0, false
	}
	return slices.MinFunc(history[i:], func(a, b Fork) int { return cmp.Compare(a.End, b.End) }).End, true
}

// Pause says since when nothing new begins on the primary by an operator's order, and
// who ordered it.
type Pause struct {
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until,omitzero"` // for how long the operator expects it; it stays in force
	Reason string    `json:"reason,omitempty"`
}

// PrimaryBlock tells what members keep from the primary although there is one.
type PrimaryBlock uint8

const (
	BlockNothing    PrimaryBlock = iota
	BlockStatements              // an operator has paused it: clients may log in, and nothing else begins there
	BlockAll                     // a switchover waits for what runs there: nobody may open a connection for a client
)

// PrimaryBlock returns what is kept from the primary now.
func (s *State) PrimaryBlock() PrimaryBlock {
	switch {
	case s.Operation != nil && s.Operation.Phase == PhaseDrain:
		return BlockAll
	case s.Paused != nil:
		return BlockStatements
	}
	return BlockNothing
}

// PrimaryBlocked reports whether members let no statement begin on the primary, although there is one.
func (s *State) PrimaryBlocked() bool { return s.PrimaryBlock() != BlockNothing }

// Backend returns the backend of that name, or nil.
func (s *State) Backend(name string) *Backend {
	for i := range s.Backends {
		if s.Backends[i].Name == name {
			return &s.Backends[i]
		}
	}
	return nil
}

// WasSplitBrain reports whether a server that was a primary on that timeline was it beside the
// recorded one: what it wrote then has positions that the other's writes have too, so
// that no comparison of histories can tell them apart (S6).
func (s *State) WasSplitBrain(timeline uint32, backend string) bool {
	for _, r := range s.PrimaryTerms {
		if r.Timeline == timeline {
			return r.Backend != backend
		}
	}
	return false
}

// Continues is Ancestor for a server whose own history is known: two timelines may
// have the same number, and are the same one only where all before them were left
// at the same positions.
func (s *State) Continues(timeline uint32, end LSN, history []Fork) bool {
	return s.Ancestor(timeline, end) && !s.Differs(history)
}

// Differs reports whether a history left a timeline at another position than the
// recorded one.
func (s *State) Differs(history []Fork) bool {
	for _, f := range history {
		for _, own := range s.History {
			if f.Timeline == own.Timeline && f.End != own.End {
				return true
			}
		}
	}
	return false
}

// check returns the first invariant that s breaks:
//  1. the names of the backends are unique and not empty
//  2. Primary is "" or names the only backend with RolePrimary, which is not
//     Rebuild, Detached or Recovering
//  3. Former is "" when there is a primary, else "" or the name of a backend
//  4. a primary has a timeline and a system identifier
//  5. there are at most MaxEvents events, of rising epochs not above Epoch
//  6. from the barrier of an operation on there is no primary, and its candidate
//     is a backend that is not Rebuild
//  7. the virtual addresses are unique
//  8. a backend has a Recovery exactly while it is recovering
//  9. an operation's old primary is Primary before its barrier and Former behind it
func (s *State) check() error {
	names := make(map[string]bool, len(s.Backends))
	for i := range s.Backends {
		b := &s.Backends[i]
		if b.Name == "" || names[b.Name] {
			return fmt.Errorf("backend %d: name %q is empty or not unique", i, b.Name)
		}
		names[b.Name] = true
		if (b.Role == RolePrimary) != (b.Name == s.Primary) {
			return fmt.Errorf("backend %s is %s, the primary is %q", b.Name, b.Role, s.Primary)
		}
		if b.Role == RolePrimary && (b.Rebuild || b.Status == StatusDetached || b.Status == StatusRecovering) {
			return fmt.Errorf("primary %s has status %s, rebuild %t", b.Name, b.Status, b.Rebuild)
		}
		if (b.Status == StatusRecovering) != (b.Recovery != nil) {
			return fmt.Errorf("backend %s is %s, its recovery %+v", b.Name, b.Status, b.Recovery)
		}
	}
	if s.Primary != "" && !names[s.Primary] {
		return fmt.Errorf("primary %s is not a backend", s.Primary)
	}
	if s.Former != "" && (s.Primary != "" || !names[s.Former]) {
		return fmt.Errorf("former primary %s is not a backend, or the primary is %q", s.Former, s.Primary)
	}
	if s.Primary != "" && (s.Timeline == 0 || s.SystemID == 0) {
		return fmt.Errorf("primary %s has timeline %d, system identifier %d", s.Primary, s.Timeline, s.SystemID)
	}
	if err := s.checkOperation(); err != nil {
		return err
	}
	addresses := make(map[string]bool, len(s.Addresses))
	for _, a := range s.Addresses {
		if a.Address == "" || addresses[a.Address] {
			return fmt.Errorf("address %q is empty or not unique", a.Address)
		}
		addresses[a.Address] = true
	}
	if len(s.Events) > MaxEvents {
		return fmt.Errorf("%d events", len(s.Events))
	}
	var last uint64
	for _, e := range s.Events {
		if e.Epoch < last || e.Epoch > s.Epoch {
			return fmt.Errorf("event of epoch %d after %d, epoch of the state %d", e.Epoch, last, s.Epoch)
		}
		last = e.Epoch
	}
	return nil
}

func (s *State) checkOperation() error {
	o := s.Operation
	if o == nil {
		return nil
	}
	switch {
	case o.ID == 0 || o.ID > s.Epoch:
		return fmt.Errorf("operation %d, epoch of the state %d", o.ID, s.Epoch)
	case o.Kind == OperationUnknown || o.Phase == PhaseUnknown:
		return fmt.Errorf("operation %d is a %s in phase %s", o.ID, o.Kind, o.Phase)
	case s.Backend(o.Old) == nil:
		return fmt.Errorf("operation %d: old primary %q is not a backend", o.ID, o.Old)
	case o.BarrierBegun() != (s.Primary == ""):
		return fmt.Errorf("operation %d in phase %s, the primary is %q", o.ID, o.Phase, s.Primary)
	case o.Old != s.LastPrimary():
		return fmt.Errorf("operation %d: old primary %s, but %q is or was the last", o.ID, o.Old, s.LastPrimary())
	case (o.Phase == PhasePromote) != (o.Candidate != ""):
		return fmt.Errorf("operation %d in phase %s, the candidate is %q", o.ID, o.Phase, o.Candidate)
	case o.Candidate != "":
		if c := s.Backend(o.Candidate); c == nil || c.Rebuild {
			return fmt.Errorf("operation %d: candidate %q cannot be one", o.ID, o.Candidate)
		}
	}
	return nil
}
