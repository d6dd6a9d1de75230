package cluster

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// OperationKind distinguishes a failover, a switchover and a major upgrade.
type OperationKind uint8

// The kinds of operations.
const (
	OperationUnknown OperationKind = iota
	Failover                       // the primary is lost, and the best standby is promoted
	Switchover                     // an operator has requested another primary, and the old primary is shut down cleanly
	MajorUpgrade                   // an operator has requested a new major version of PostgreSQL; see Upgrade
)

var operationKindNames = []string{"unknown", "failover", "switchover", "upgrade"}

// Planned reports whether the operation begins while the primary works, and shuts it down cleanly.
func (k OperationKind) Planned() bool { return k == Switchover || k == MajorUpgrade }

// Indefinite returns the name of the kind with its indefinite article.
func (k OperationKind) Indefinite() string {
	if k == MajorUpgrade {
		return "an " + k.String()
	}
	return "a " + k.String()
}

// String returns the name of the kind.
func (k OperationKind) String() string { return enumName(operationKindNames, k) }

// MarshalText encodes the kind as its name.
func (k OperationKind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText decodes the name of a kind.
func (k *OperationKind) UnmarshalText(text []byte) error {
	return parseEnum(k, operationKindNames, text, "operation kind")
}

// Phase is the current step of an Operation.
type Phase uint8

// The phases. A failover goes through barrier, detach and promote. A switchover goes through checkpoint,
// drain, barrier, stop and promote. There are three exceptions:
//   - If the old primary of a switchover does not stop, or the target does not receive all WAL, stop is
//     followed by restart.
//   - If the old primary of a switchover cannot write its files, stop is followed by detach, and the
//     operation becomes a failover.
//   - If the chosen standby cannot be promoted, it is given up and the operation returns to detach.
//
// An upgrade goes through the phases of a switchover until stop, and then through convert and restart.
const (
	PhaseUnknown Phase = iota
	// In PhaseCheckpoint of a switchover, the primary writes a checkpoint to speed up its shutdown. Clients
	// are not affected yet.
	PhaseCheckpoint
	PhaseDrain // switchover: members let running transactions finish on the primary and queue new ones
	// In PhaseBarrier, the State has no primary, and the members close their connections to the old one. The
	// phase lasts until no member can use the old primary anymore.
	PhaseBarrier
	PhaseStop    // switchover: the old primary shuts down cleanly, and the target receives its last WAL record
	PhaseDetach  // the standbys disconnect from the old primary and report their WAL positions
	PhasePromote // Operation.Candidate is being promoted
	PhaseRestart // the old primary is being restarted, after a failed switchover or an upgrade
	PhaseConvert // upgrade: the agent of the old primary runs pg_upgrade
)

var phaseNames = []string{"unknown", "checkpoint", "drain", "barrier", "stop", "detach", "promote", "restart", "convert"}

// String returns the name of the phase.
func (p Phase) String() string { return enumName(phaseNames, p) }

// MarshalText encodes the phase as its name.
func (p Phase) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText decodes the name of a phase.
func (p *Phase) UnmarshalText(text []byte) error { return parseEnum(p, phaseNames, text, "phase") }

// Operation is the failover or switchover in progress. There is at most one at a time, and only commands
// start, advance and end it (S3).
type Operation struct {
	ID        uint64        `json:"id"` // epoch at which the operation began; never reused
	Kind      OperationKind `json:"kind"`
	Phase     Phase         `json:"phase"`
	Old       string        `json:"old"`                 // primary that is being replaced
	Target    string        `json:"target,omitempty"`    // the standby that an operator has named, or that for the rollback of an upgrade
	Candidate string        `json:"candidate,omitempty"` // the server that is being promoted, in PhasePromote
	Began     time.Time     `json:"began"`
	Since     time.Time     `json:"since"` // when Phase began
	Reason    string        `json:"reason,omitempty"`
	Cause     *cause.Cause  `json:"cause,omitempty"`
	// Chosen holds the synchronous standbys that Candidate has from its first commit as the primary. It is
	// nil if the operator manages synchronous_standby_names.
	Chosen *Chosen `json:"chosen,omitempty"`
	// Slots is set together with Candidate, unless the primary has no logical slots. It is immutable.
	Slots *SlotPlan `json:"slots,omitempty"`
	// Forced is true if the old primary of a switchover cannot write its files, so that no clean shutdown is
	// attempted.
	Forced bool `json:"forced,omitempty"`
	// Prepared is true if the operator's command has let Target catch up, and has accepted the lag that remains.
	Prepared bool `json:"prepared,omitempty"`
	// Unlogged is true if the old primary has rows in unlogged tables, or may have some. It requires Release140.
	Unlogged bool `json:"unlogged,omitempty"`
	// CatchUp is non-nil while a standby fetches WAL from another standby in PhaseDetach. It is immutable.
	CatchUp *CatchUp `json:"catch_up,omitempty"`
}

// KnownLog is the end of a backend's WAL as last reported to a leader.
type KnownLog struct {
	Backend string `json:"backend"`
	End     LSN    `json:"end"`
}

// BarrierBegun reports whether the operation has reached PhaseBarrier or a later phase. From then on the
// State has no primary, so that members stop using the old one before another server is promoted (S2). It
// returns false if o is nil.
func (o *Operation) BarrierBegun() bool {
	return o != nil && o.Phase != PhaseCheckpoint && o.Phase != PhaseDrain
}

// Is reports whether an operation of the given kind is in progress. o may be nil.
func (o *Operation) Is(kind OperationKind) bool { return o != nil && o.Kind == kind }

// InPhase reports whether an operation is in the given phase. o may be nil.
func (o *Operation) InPhase(phase Phase) bool { return o != nil && o.Phase == phase }

// Promotes reports whether the promotion of the backend has been ordered. o may be nil.
func (o *Operation) Promotes(backend string) bool {
	return o.InPhase(PhasePromote) && backend == o.Candidate
}

// ShutsDown reports whether the backend is the old primary of a switchover or an upgrade. o may be nil.
func (o *Operation) ShutsDown(backend string) bool { return o.planned() && o.Old == backend }

// planned reports whether a switchover or an upgrade is in progress. o may be nil.
func (o *Operation) planned() bool { return o != nil && o.Kind.Planned() }

// hasSuccessor reports whether the leader or an operator has chosen the backend as the next primary. o may be nil.
func (o *Operation) hasSuccessor(backend string) bool {
	if o == nil {
		return false
	}
	return o.Candidate == backend || o.Target == backend
}

// switchesTo reports whether the backend is the target, and is not merely restarted in place.
func (o *Operation) switchesTo(backend string) bool { return backend == o.Target && !o.InPlace() }

// canAdvanceTo reports whether the operation may move from its current phase to next.
func (o *Operation) canAdvanceTo(next Phase) bool {
	switch o.Phase {
	case PhaseCheckpoint:
		return next == PhaseDrain
	case PhaseDrain:
		return next == PhaseBarrier
	case PhaseBarrier:
		if o.Kind.Planned() {
			return next == PhaseStop
		}
		return next == PhaseDetach && o.Kind == Failover
	case PhaseStop:
		stopFailed := next == PhaseRestart || next == PhaseDetach
		if o.Kind == MajorUpgrade {
			return next == PhaseConvert || stopFailed
		}
		return next == PhasePromote || stopFailed
	case PhaseConvert:
		return next == PhasePromote || next == PhaseRestart
	case PhaseDetach:
		return next == PhasePromote
	case PhasePromote:
		return next == PhaseDetach
	case PhaseRestart, PhaseUnknown:
	}
	return false
}

// Address is a virtual IP and the member that holds it (S8).
type Address struct {
	Address string    `json:"address"`          // in CIDR notation, such as 10.77.0.100/24
	Holder  string    `json:"holder,omitempty"` // name of the member; empty if the virtual IP is unassigned
	Since   time.Time `json:"since"`
}

// Fork is one entry of a timeline history file: a timeline, and the WAL position at which the next timeline
// branched off from it.
type Fork struct {
	Timeline uint32 `json:"timeline"`
	End      LSN    `json:"end"`
}

// PrimaryTerm records which backend was the primary of a timeline.
type PrimaryTerm struct {
	Timeline uint32 `json:"timeline"`
	Backend  string `json:"backend"`
	// LossAccepted is true if an operator has accepted a loss for the next primary. It requires Release150.
	LossAccepted bool `json:"loss_accepted,omitempty"`
}

// maxPrimaryTerms is the maximum length of State.PrimaryTerms.
const maxPrimaryTerms = 32

// Recovery is the rebuild of a backend from a new base backup. An operator requests it, or the leader starts
// it for a server that is marked as needing one (S6). It can run concurrently with a failover or switchover.
type Recovery struct {
	ID uint64 `json:"id"` // epoch at which the rebuild began; never reused
	// InPlace is true if the old data is removed before the base backup is taken. Otherwise it is kept until
	// the rebuilt server works (S9).
	InPlace bool   `json:"in_place,omitempty"`
	Failed  string `json:"failed,omitempty"` // reason why the last attempt failed; empty if none has failed
	// FromPrimary is true if the agent must use pg_basebackup, even if it has another way. It requires Release120.
	FromPrimary bool `json:"from_primary,omitempty"`
}
