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
	Name    string `json:"name"`
	Address string `json:"address"` // host:port, or a socket directory and :port
	Weight  int    `json:"weight"`
	Agent   string `json:"agent,omitempty"`
	// limit on each member's connections to this server; 0 for no limit
	MaxConnections int       `json:"max_connections,omitempty"`
	Storage        string    `json:"storage,omitempty"` // "drbd" if the backend is one of the two hosts of a DRBD disk
	Status         Status    `json:"status"`
	Role           Role      `json:"role"`
	Rebuild        bool      `json:"rebuild,omitempty"`  // the server gets no queries until it is rebuilt from a base backup
	Recovery       *Recovery `json:"recovery,omitempty"` // non-nil only with StatusRecovering; immutable
	Since          time.Time `json:"since"`              // when Status or Role last changed
	Until          time.Time `json:"until,omitzero"`     // when the operator expects to attach a detached backend; zero if not given
	// when the backend last joined or left the Guarantee, or its method changed
	Listed time.Time `json:"listed,omitzero"`
}

// The format levels of the releases. A level is a version of the encoding of State and Command. A State is
// encoded at its own level, which KindFormat raises when every member can read a higher one.
const (
	FirstRelease  = 2
	SecondRelease = 6 // adds Changes, Interruption, Logs, and one problem for each backend
	ThirdRelease  = 7 // adds structured events and problems, Guarantee and Disk
	FourthRelease = 8 // adds outages in Changes, and the kinds in fourthReleaseProblems
	// Format is the highest level that this version can read. Use it only to reject newer data and to report
	// a member's level. To test for a feature, use the release that introduced the feature, because Format
	// changes.
	Format = FourthRelease
)

// State is the cluster state that Raft replicates. It is immutable. Apply returns a new State for every
// change.
type State struct {
	Epoch    uint64    `json:"epoch"`  // incremented by every command that changes the State
	Format   int       `json:"format"` // format level of the encoding
	Backends []Backend `json:"backends"`
	Primary  string    `json:"primary,omitempty"` // name of the backend that accepts writes; empty if there is none
	// Former is the name of the last primary while Primary is empty. It is the only server that may become
	// the primary again on the recorded timeline.
	Former   string `json:"former,omitempty"`
	Timeline uint32 `json:"timeline,omitempty"` // timeline of Primary or Former; never decreases for one SystemID
	// History is the timeline history of Timeline, oldest first. It is nil if no agent could read it.
	History      []Fork          `json:"history,omitempty"`
	PrimaryTerms []PrimaryTerm   `json:"reigns,omitempty"`    // the last maxPrimaryTerms, oldest first
	SystemID     uint64          `json:"system_id,omitempty"` // system identifier of all backends; 0 until a primary is adopted
	Replaced     uint64          `json:"replaced,omitempty"`  // previous SystemID, after an operator ran pgproxy adopt
	Sync         Sync            `json:"sync,omitzero"`
	Guarantee    *Guarantee      `json:"guarantee,omitempty"` // nil if the operator manages synchronous_standby_names
	Disk         *diskowner.Disk `json:"disk,omitempty"`      // DRBD disk that two backends share, or nil; immutable
	Operation    *Operation      `json:"operation,omitempty"` // current failover or switchover, or nil; immutable
	Addresses    []Address       `json:"addresses,omitempty"`
	FailoverOff  bool            `json:"failover_off,omitempty"` // an operator has disabled automatic failover
	Paused       *Pause          `json:"paused,omitempty"`       // non-nil while an operator has paused the primary; immutable
	Problems     []Problem       `json:"problems,omitempty"`     // current problems, oldest first
	Events       []Event         `json:"events,omitempty"`       // the last MaxEvents, oldest first
	Changes      []Change        `json:"changes,omitempty"`      // the last MaxChanges changes of the primary, oldest first
	Interruption *Interruption   `json:"interruption,omitempty"` // non-nil while no primary accepts writes; immutable
	Outage       *Outage         `json:"outage,omitempty"`       // nil while clients can write
	// Logs holds the WAL positions that leaders have recorded since the cluster last had a primary. A new
	// leader gets no report from a lost server, and that server may be the only one with an acknowledged
	// commit.
	Logs []KnownLog `json:"logs,omitempty"`
}

// LastPrimary returns the name of the primary, or of the former primary while there is none. It returns "" if
// neither is recorded.
func (s *State) LastPrimary() string { return cmp.Or(s.Primary, s.Former) }

// Address returns the entry of a virtual IP, or nil if there is none.
func (s *State) Address(address string) *Address {
	for i := range s.Addresses {
		if s.Addresses[i].Address == address {
			return &s.Addresses[i]
		}
	}
	return nil
}

// Ancestor reports whether the recorded timeline continues the history of a server whose WAL ends at end on
// the given timeline. Such a server can follow the primary without a rewind.
func (s *State) Ancestor(timeline uint32, end LSN) bool {
	left, ok := LeftAt(s.History, timeline)
	return timeline == s.Timeline || ok && end <= left
}

// LeftAt returns the WAL position at which history branches off from the given timeline. It returns false if
// history does not contain that timeline.
//
// The result is the lowest position from that entry on. A standby can be promoted before it has reached the
// start of the timeline that it follows. It then leaves the earlier timelines sooner than their entries
// state.
func LeftAt(history []Fork, timeline uint32) (LSN, bool) {
	i := slices.IndexFunc(history, func(f Fork) bool { return f.Timeline == timeline })
	if i < 0 {
		return 0, false
	}
	return slices.MinFunc(history[i:], func(a, b Fork) int { return cmp.Compare(a.End, b.End) }).End, true
}

// Pause describes an operator's command to start no new statements on the primary. Reason names the operator.
type Pause struct {
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until,omitzero"` // when the operator expects to resume; the pause does not end by itself
	Reason string    `json:"reason,omitempty"`
}

// PrimaryBlock specifies which uses of an existing primary the members hold back.
type PrimaryBlock uint8

const (
	BlockNothing    PrimaryBlock = iota
	BlockStatements              // the primary is paused: clients may log in, but no statement starts
	BlockAll                     // a switchover is draining the primary: no connection may be opened for a client either
)

// PrimaryBlock returns which uses of the primary are currently held back.
func (s *State) PrimaryBlock() PrimaryBlock {
	switch {
	case s.Operation != nil && s.Operation.Phase == PhaseDrain:
		return BlockAll
	case s.Paused != nil:
		return BlockStatements
	}
	return BlockNothing
}

// PrimaryBlocked reports whether a pause or a switchover keeps new statements from starting on the primary.
func (s *State) PrimaryBlocked() bool { return s.PrimaryBlock() != BlockNothing }

// Backend returns the backend with the given name, or nil if there is none.
func (s *State) Backend(name string) *Backend {
	for i := range s.Backends {
		if s.Backends[i].Name == name {
			return &s.Backends[i]
		}
	}
	return nil
}

// WasSplitBrain reports whether the recorded primary of a timeline was a server other than backend. If
// backend was also a primary on that timeline, both wrote different WAL at the same positions, and comparing
// their timeline histories cannot detect that (S6).
func (s *State) WasSplitBrain(timeline uint32, backend string) bool {
	for _, r := range s.PrimaryTerms {
		if r.Timeline == timeline {
			return r.Backend != backend
		}
	}
	return false
}

// Continues is like Ancestor, but also checks the server's own timeline history. Two different timelines can
// have the same number. They are the same timeline only if all earlier timelines ended at the same positions.
func (s *State) Continues(timeline uint32, end LSN, history []Fork) bool {
	return s.Ancestor(timeline, end) && !s.Differs(history)
}

// Differs reports whether any timeline ends at a different position in history than in the recorded history.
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

// check returns an error for the first violation of these invariants:
//  1. Backend names are unique and not empty.
//  2. Primary is empty or names the only backend with RolePrimary. That backend is not marked with Rebuild,
//     detached or recovering.
//  3. Former is empty if there is a primary. Otherwise it is empty or names a backend.
//  4. If there is a primary, the timeline and the system identifier are set.
//  5. There are at most MaxEvents events. Their epochs never decrease and do not exceed Epoch.
//  6. From the barrier of an operation on, there is no primary. The candidate is a backend that is not marked
//     with Rebuild.
//  7. Virtual IPs are unique.
//  8. A backend has a Recovery if and only if it is recovering.
//  9. The old primary of an operation is Primary before the barrier and Former after it.
func (s *State) check() error {
	names := make(map[string]bool, len(s.Backends))
	for i := range s.Backends {
		b := &s.Backends[i]
		if b.Name == "" || names[b.Name] {
			return fmt.Errorf("backend %d: name %q is empty or not unique", i, b.Name)
		}
		names[b.Name] = true
		if (b.Role == RolePrimary) != (b.Name == s.Primary) {
			return fmt.Errorf("backend %s has role %s, but the primary is %q", b.Name, b.Role, s.Primary)
		}
		if b.Role == RolePrimary && (b.Rebuild || b.Status == StatusDetached || b.Status == StatusRecovering) {
			return fmt.Errorf("primary %s has status %s, rebuild %t", b.Name, b.Status, b.Rebuild)
		}
		if (b.Status == StatusRecovering) != (b.Recovery != nil) {
			return fmt.Errorf("backend %s has status %s, but its recovery is %+v", b.Name, b.Status, b.Recovery)
		}
	}
	if s.Primary != "" && !names[s.Primary] {
		return fmt.Errorf("primary %s is not a backend", s.Primary)
	}
	if s.Former != "" && (s.Primary != "" || !names[s.Former]) {
		return fmt.Errorf("former primary %s is not a backend, or is set although the primary is %q", s.Former, s.Primary)
	}
	if s.Primary != "" && (s.Timeline == 0 || s.SystemID == 0) {
		return fmt.Errorf("primary %s has timeline %d and system identifier %d, but neither may be 0", s.Primary, s.Timeline, s.SystemID)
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
		return fmt.Errorf("%d events are more than the limit", len(s.Events))
	}
	var last uint64
	for _, e := range s.Events {
		if e.Epoch < last || e.Epoch > s.Epoch {
			return fmt.Errorf("event of epoch %d is out of order: the previous event has epoch %d and the state has epoch %d", e.Epoch, last, s.Epoch)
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
		return fmt.Errorf("operation ID %d is invalid for a state of epoch %d", o.ID, s.Epoch)
	case o.Kind == OperationUnknown || o.Phase == PhaseUnknown:
		return fmt.Errorf("operation %d is a %s in phase %s", o.ID, o.Kind, o.Phase)
	case s.Backend(o.Old) == nil:
		return fmt.Errorf("operation %d: old primary %q is not a backend", o.ID, o.Old)
	case o.BarrierBegun() != (s.Primary == ""):
		return fmt.Errorf("operation %d is in phase %s, but the primary is %q", o.ID, o.Phase, s.Primary)
	case o.Old != s.LastPrimary():
		return fmt.Errorf("operation %d replaces %s, but the last primary is %q", o.ID, o.Old, s.LastPrimary())
	case (o.Phase == PhasePromote) != (o.Candidate != ""):
		return fmt.Errorf("operation %d is in phase %s, but the candidate is %q", o.ID, o.Phase, o.Candidate)
	case o.Candidate != "":
		if c := s.Backend(o.Candidate); c == nil || c.Rebuild {
			return fmt.Errorf("operation %d: candidate %q is not a backend or needs a rebuild", o.ID, o.Candidate)
		}
	}
	return nil
}
