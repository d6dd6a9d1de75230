package cluster

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// Backend is one PostgreSQL server of the cluster.
type Backend struct {
	Name    string `json:"name"`
	Address string `json:"address"` // host:port, or a socket directory and :port
	Weight  int    `json:"weight"`
	Agent   string `json:"agent,omitempty"`
	// MaxConnections limits each member's connections to this server. It is 0 for no limit.
	MaxConnections int    `json:"max_connections,omitempty"`
	Storage        string `json:"storage,omitempty"` // "drbd" if the backend is one of the two hosts of a DRBD disk
	Status         Status `json:"status"`
	Role           Role   `json:"role"`
	// Rebuild is true if the server needs a new base backup. It gets no queries until it has been rebuilt.
	Rebuild bool `json:"rebuild,omitempty"`
	// Diverged is true if only the leader's comparison of timelines has set Rebuild. The server may then have commits
	// that the cluster lacks (S6). DivergedAfter is the position up to which it had followed the primary, or 0 if it had
	// not. Both require Release150.
	Diverged      bool `json:"diverged,omitempty"`
	DivergedAfter LSN  `json:"diverged_after,omitempty"`
	// Damage is set from the first error that shows a damaged page until a rebuild or an attach. It requires Release150.
	Damage Damage `json:"damage,omitzero"`
	// Weakened is true if a problem weakened synchronous replication when the status was last up. It requires Release130.
	Weakened bool `json:"weakened,omitempty"`
	// Recovery describes the rebuild that is in progress. It is non-nil only with StatusRecovering, and is
	// immutable.
	Recovery *Recovery `json:"recovery,omitempty"`
	Since    time.Time `json:"since"`          // when Status or Role last changed
	Until    time.Time `json:"until,omitzero"` // when the operator expects to attach a detached backend; zero if not given
	// Listed is when pgproxy last added the backend to its synchronous standbys or removed it, or changed the
	// method (FIRST or ANY) under which it is listed.
	Listed     time.Time  `json:"listed,omitzero"`
	Preference Preference `json:"preference,omitzero"`
}

// These are the format levels of pgproxy's releases. A format level is a version of the encoding of State and
// Command. Only a KindFormat command raises the level of a State. Above MinFormat, the leader proposes it once every
// member can read the new level.
const (
	// Release010 is the level of release 0.1.0.
	Release010 = 2
	// Release020 (0.2.0) adds the history of failovers (State.Changes and State.Interruption), the stored WAL
	// positions (State.Logs), and one problem for each backend.
	Release020 = 6
	// Release100 (1.0.0) adds structured events and problems, managed synchronous standbys (State.Guarantee) and
	// DRBD (State.Disk).
	Release100 = 7
	// Release101 (1.0.1) adds outages to State.Changes, and the kinds of problems that release101Problems
	// lists.
	Release101 = 8
	// Release110 is the level of release 1.1.0. It stores causes as codes instead of texts.
	Release110 = 9
	// Release120 is the level of release 1.2.0. It adds sites, linked standbys and the return from a major upgrade.
	Release120 = 10
	// Release130 is the level of release 1.3.0. It adds failover.tolerance, restores and the restart after a minor update.
	Release130 = 11
	// Release140 is the level of release 1.4.0. It adds the problem not_ready, and records crashes and emptied unlogged tables.
	Release140 = 12
	// Release150 is the level of release 1.5.0.
	Release150 = 13
	// Release160 is the level of release 1.6.0. Every new field, kind or value, and every change to the result
	// of Apply, requires it, because the lower levels are released.
	Release160 = 14
	// MinFormat is the lowest format level at which a cluster serves. A new leader and a takeover raise a lower level at
	// once, so only this package knows the rules of lower levels.
	MinFormat = Release150
	// Format is the highest format level that this version can read. Use it only to reject newer data and to
	// report a member's level. To test whether a feature is available, compare with the constant of the
	// release that introduced it, because Format grows with later releases.
	Format = Release160
)

// State is the cluster state that Raft replicates. It is immutable. Apply returns a new State for every
// change.
type State struct {
	Epoch    uint64    `json:"epoch"`  // incremented by every command that changes more than Outbox or Marks
	Format   int       `json:"format"` // format level of the encoding
	Backends []Backend `json:"backends"`
	Primary  string    `json:"primary,omitempty"` // name of the backend that accepts writes; empty if there is none
	// Former is the name of the last primary while Primary is empty. Only that server, or the other host of
	// its DRBD disk, may become the primary without a new timeline.
	Former   string `json:"former,omitempty"`
	Timeline uint32 `json:"timeline,omitempty"` // timeline of Primary or Former; never decreases for one SystemID
	// History is the timeline history of Timeline, oldest first. It is nil if no agent could read it.
	History []Fork `json:"history,omitempty"`
	// PrimaryTerms records which backend was the primary of each recent timeline, oldest first.
	PrimaryTerms []PrimaryTerm `json:"reigns,omitempty"`
	SystemID     uint64        `json:"system_id,omitempty"` // system identifier of all backends; 0 until a primary is adopted
	// Replaced is the previous SystemID, if an operator has replaced the cluster's data with pgproxy adopt.
	Replaced uint64 `json:"replaced,omitempty"`
	Sync     Sync   `json:"sync,omitzero"`
	// Guarantee holds the synchronous standbys that pgproxy has chosen. It is nil if the operator manages
	// synchronous_standby_names.
	Guarantee   *Guarantee      `json:"guarantee,omitempty"`
	Disk        *diskowner.Disk `json:"disk,omitempty"`      // DRBD disk that two backends share, or nil; immutable
	Operation   *Operation      `json:"operation,omitempty"` // current failover or switchover, or nil; immutable
	Restart     *Restart        `json:"restart,omitempty"`   // unfinished run of pgproxy restart, or nil; immutable
	Addresses   []Address       `json:"addresses,omitempty"`
	FailoverOff bool            `json:"failover_off,omitempty"` // an operator has disabled automatic failover
	Paused      *Pause          `json:"paused,omitempty"`       // non-nil while an operator has paused the primary; immutable
	Problems    []Problem       `json:"problems,omitempty"`     // current problems, oldest first
	// Events holds at most MaxEvents events, oldest first. Only the RecentEvents newest ones are sure to have no gap.
	Events []Event `json:"events,omitempty"`
	// EventsDropped is the time of the newest event that was dropped. It requires Release160; see EventsMissingUntil.
	EventsDropped time.Time `json:"events_dropped,omitzero"`
	// Changes is the history of changes of the primary and of outages, oldest first. It has at most
	// MaxChanges entries.
	Changes      []Change      `json:"changes,omitempty"`
	Interruption *Interruption `json:"interruption,omitempty"` // non-nil while no primary accepts writes; immutable
	Outage       *Outage       `json:"outage,omitempty"`       // the current outage, or nil if none is recorded
	// Logs holds the servers' WAL positions that leaders have recorded since the cluster last had a primary.
	// They are replicated because a new leader gets no report from a lost server, and must still know if that
	// server may be the only one with an acknowledged commit.
	Logs      []KnownLog `json:"logs,omitempty"`
	Takeovers []Takeover `json:"takeovers,omitempty"` // all takeovers of this cluster, oldest first
	// Successor is the standby that may be promoted even though it may lack acknowledged commits, because an
	// operator has run takeover --accept-loss on its host, or has named it in promote --accept-loss although its
	// failover_priority is 0.
	Successor string `json:"successor,omitempty"`
	// StrictSuspended is the time since which a takeover or an upgrade has allowed commits without a standby, although
	// failover.synchronous is strict.
	StrictSuspended time.Time `json:"strict_suspended,omitzero"`
	// Hosts holds what the members have published from their files, the most recently changed entry first.
	Hosts      []Host `json:"hosts,omitempty"`
	HostsEpoch uint64 `json:"hosts_epoch,omitempty"` // epoch of the last change of Hosts
	// Networks has the networks of each member's host. It is immutable, and requires Release160. While it is empty, a cluster
	// of an earlier release has not recorded its access in the shared configuration.
	Networks map[string][]netip.Prefix `json:"networks,omitempty"`
	// Outbox holds the notices for the hooks of on_event. It is nil if no member has a hook.
	Outbox *Outbox `json:"outbox,omitempty"`
	// Claims lists the join tokens that hosts have used recently, oldest first.
	Claims []Claim `json:"claims,omitempty"`
	Marks  Marks   `json:"marks,omitzero"`
	// Restored is true if Former has lost WAL that it had written, for example with a restored disk.
	Restored bool `json:"restored,omitempty"`
	// Overwritten is true if that server has then written at least as much new WAL. A standby that has streamed it
	// has lost its own copy of the old WAL, and would not survive a promotion.
	Overwritten bool `json:"overwritten,omitempty"`
	// StrictPending is true from pgproxy adopt until the new primary's commits wait for a standby, if
	// failover.synchronous is strict.
	StrictPending bool `json:"strict_pending,omitempty"`
	// Shared is the shared configuration. It is nil until an operator first changes it.
	Shared *Shared `json:"shared,omitempty"`
	// Logical is nil if the primary has no logical slot, and none is reported as lost.
	Logical *Logical `json:"logical,omitempty"`
	// Upgrade is nil until the first major upgrade by pgproxy upgrade begins, and after pgproxy adopt.
	Upgrade *Upgrade `json:"upgrade,omitempty"`
	// Sites maps the name of each member to its site. It is nil in a cluster without sites, and is immutable.
	Sites map[string]string `json:"sites,omitempty"`
	// Tolerance is the failover.tolerance that all members apply. It is 0 below Release130, and in the modes that are exempt.
	Tolerance time.Duration `json:"tolerance,omitempty"`
	// MaxLoss is the failover.max_loss that all members apply. It is 0 for no limit, below Release150, and unless pgproxy
	// performs the failovers.
	MaxLoss time.Duration `json:"max_loss,omitempty"`
	// Silences lists the recent silences, oldest first. It is immutable.
	Silences []Silence `json:"silences,omitempty"`
	// Restore is non-nil while pgproxy restore is under way.
	Restore *Restore `json:"restore,omitempty"`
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

// Ancestor reports whether a server can follow the primary without a rewind, given that its WAL ends at end
// on the given timeline. That is the case if the timeline is the cluster's, or if the cluster's history left
// that timeline at or after end.
func (s *State) Ancestor(timeline uint32, end LSN) bool {
	left, ok := LeftAt(s.History, timeline)
	beforeFork := ok && end <= left
	return timeline == s.Timeline || beforeFork
}

// LeftAt returns the WAL position at which history branches off from the given timeline. It returns false if
// history does not contain that timeline.
//
// The result is the lowest position among that timeline's entry and all later entries. A later entry can be
// lower, because a standby can be promoted before it has replayed up to the start of the timeline that it
// follows.
func LeftAt(history []Fork, timeline uint32) (LSN, bool) {
	i := slices.IndexFunc(history, func(f Fork) bool { return f.Timeline == timeline })
	if i < 0 {
		return 0, false
	}
	return slices.MinFunc(history[i:], func(a, b Fork) int { return cmp.Compare(a.End, b.End) }).End, true
}

// Pause describes an operator's command to start no new statements on the primary. Reason or Cause says which
// operator gave it.
type Pause struct {
	Since  time.Time    `json:"since"`
	Until  time.Time    `json:"until,omitzero"` // when the operator expects to resume; the pause does not end by itself
	Reason string       `json:"reason,omitempty"`
	Cause  *cause.Cause `json:"cause,omitempty"`
}

// PrimaryBlock specifies which uses of an existing primary the members hold back.
type PrimaryBlock uint8

const (
	BlockNothing    PrimaryBlock = iota
	BlockStatements              // the primary is paused: clients may log in, but no statement starts
	BlockAll                     // during a drain or State.StrictPending: no connection may be opened for a client either
)

// PrimaryBlock returns which uses of the primary are currently held back.
func (s *State) PrimaryBlock() PrimaryBlock {
	switch {
	case s.Operation != nil && s.Operation.Phase == PhaseDrain, s.StrictPending:
		return BlockAll
	case s.Paused != nil:
		return BlockStatements
	}
	return BlockNothing
}

// PrimaryBlocked reports whether new statements are kept from starting on the primary.
func (s *State) PrimaryBlocked() bool { return s.PrimaryBlock() != BlockNothing }

// UpPrimary returns the primary, or nil if there is none or its status is not up.
func (s *State) UpPrimary() *Backend {
	if b := s.Backend(s.Primary); b != nil && b.Status == StatusUp {
		return b
	}
	return nil
}

// UpStandby returns the named backend if it is a standby that is up, and nil otherwise.
func (s *State) UpStandby(name string) *Backend {
	if b := s.Backend(name); b != nil && b.Status == StatusUp && b.Role == RoleStandby {
		return b
	}
	return nil
}

// Backend returns the backend with the given name, or nil if there is none.
func (s *State) Backend(name string) *Backend {
	for i := range s.Backends {
		if s.Backends[i].Name == name {
			return &s.Backends[i]
		}
	}
	return nil
}

// HasAgents reports whether at least one backend has an agent.
func (s *State) HasAgents() bool {
	return slices.ContainsFunc(s.Backends, func(b Backend) bool { return b.Agent != "" })
}

// FailsOver reports whether pgproxy itself promotes servers, unless an operator has set FailoverOff. modeManaged is
// true if failover.mode is managed. Without agents, that mode behaves like external.
func (s *State) FailsOver(modeManaged bool) bool { return modeManaged && s.HasAgents() }

// WasSplitBrain reports whether the State names a server other than backend as the primary of the given
// timeline. If backend also ran as a primary on that timeline, the two wrote different WAL at the same
// positions. Comparing their timeline histories cannot detect that (S6).
func (s *State) WasSplitBrain(timeline uint32, backend string) bool {
	for _, r := range s.PrimaryTerms {
		if r.Timeline == timeline {
			return r.Backend != backend
		}
	}
	return false
}

// Continues reports whether a server with the given timeline, end of WAL and timeline history can follow the
// primary without a rewind. Unlike Ancestor, it also compares the histories, because two different timelines
// can have the same number.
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
//  6. Once an operation has reached PhaseBarrier, there is no primary. Operation.Candidate, if set, names a
//     backend that is not marked with Rebuild.
//  7. Virtual IPs are unique.
//  8. A backend has a Recovery if and only if it is recovering.
//  9. Operation.Old equals Primary before PhaseBarrier, and equals Former from that phase on.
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
		if b.Role == RolePrimary && !b.Eligible() {
			return fmt.Errorf("invalid cluster state: the primary %s must not be detached, recovering or marked for a rebuild (status: %s, marked: %t)", b.Name, b.Status, b.Rebuild)
		}
		if (b.Status == StatusRecovering) != (b.Recovery != nil) {
			return fmt.Errorf("invalid cluster state: backend %s has status %s, which contradicts its rebuild record %+v", b.Name, b.Status, b.Recovery)
		}
	}
	if s.Primary != "" && !names[s.Primary] {
		return fmt.Errorf("primary %s is not a backend", s.Primary)
	}
	formerValid := s.Primary == "" && names[s.Former]
	if s.Former != "" && !formerValid {
		return fmt.Errorf("invalid cluster state: the former primary %s must be a backend, and may be recorded only while there is no primary (primary: %q)", s.Former, s.Primary)
	}
	lineageKnown := s.Timeline != 0 && s.SystemID != 0
	if s.Primary != "" && !lineageKnown {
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
		return fmt.Errorf("invalid cluster state: it holds %d events, which exceeds the limit", len(s.Events))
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
		return fmt.Errorf("invalid cluster state: the kind or the phase of operation %d is unknown (kind: %s, phase: %s)", o.ID, o.Kind, o.Phase)
	case !s.matchesUpgrade(o):
		return fmt.Errorf("invalid cluster state: operation %d does not match the record of the upgrade (kind: %s, phase: %s)", o.ID, o.Kind, o.Phase)
	case s.Backend(o.Old) == nil:
		return fmt.Errorf("operation %d: old primary %q is not a backend", o.ID, o.Old)
	case o.BarrierBegun() != (s.Primary == ""):
		return fmt.Errorf("operation %d is in phase %s, but the primary is %q", o.ID, o.Phase, s.Primary)
	case o.Old != s.LastPrimary():
		return fmt.Errorf("invalid cluster state: operation %d replaces the primary %s, but the most recent primary is %q", o.ID, o.Old, s.LastPrimary())
	case (o.Phase == PhasePromote) != (o.Candidate != ""):
		return fmt.Errorf("operation %d is in phase %s, but the candidate is %q", o.ID, o.Phase, o.Candidate)
	case o.Candidate != "":
		if c := s.Backend(o.Candidate); c == nil || c.Rebuild {
			return fmt.Errorf("operation %d: candidate %q is not a backend or needs a rebuild", o.ID, o.Candidate)
		}
	}
	return nil
}
