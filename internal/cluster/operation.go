package cluster

import "time"

// OperationKind says what an Operation is for.
type OperationKind uint8

// The kinds of operations.
const (
	OperationUnknown OperationKind = iota
	Failover                       // the primary is lost; the best standby takes its place
	Switchover                     // an operator wants another primary; the old one is stopped cleanly
)

var operationKindWords = []string{"unknown", "failover", "switchover"}

// String returns the word that operators see.
func (k OperationKind) String() string { return wordOf(operationKindWords, k) }

// MarshalText writes the word of String.
func (k OperationKind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText reads the word of String.
func (k *OperationKind) UnmarshalText(text []byte) error {
	return parseWord(k, operationKindWords, text, "operation kind")
}

// Phase is the step of an Operation that is being carried out.
type Phase uint8

// The phases. A failover goes barrier, detach, promote; a switchover checkpoint, drain,
// barrier, stop, promote, or from stop to restart when the candidate did not
// receive all. From promote a candidate that cannot be promoted is abandoned, and
// the operation goes back to detach. A switchover whose old primary cannot write its files goes from stop to detach, and is a
// failover from there on.
const (
	PhaseUnknown    Phase = iota
	PhaseCheckpoint       // switchover: the primary writes a checkpoint, so that its stop is quick; nothing is queued yet
	PhaseDrain            // switchover: the primary still is one; members let what runs there end and queue the rest
	PhaseBarrier          // there is no primary, nothing is granted; members close their connections to the old one
	PhaseStop             // switchover: the old primary is stopped cleanly, and the candidate receives its last record
	PhaseDetach           // standbys are cut off from the old primary and say how far they got
	PhasePromote          // Candidate is promoted
	PhaseRestart          // switchover that failed: the old primary is started again
)

var phaseWords = []string{"unknown", "checkpoint", "drain", "barrier", "stop", "detach", "promote", "restart"}

// String returns the word that operators see.
func (p Phase) String() string { return wordOf(phaseWords, p) }

// MarshalText writes the word of String.
func (p Phase) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText reads the word of String.
func (p *Phase) UnmarshalText(text []byte) error { return parseWord(p, phaseWords, text, "phase") }

// Operation is the change of the primary that is under way. There is one at a
// time (S3); it is begun, advanced and ended by commands only.
type Operation struct {
	ID        uint64        `json:"id"` // the epoch that it began with; never used again
	Kind      OperationKind `json:"kind"`
	Phase     Phase         `json:"phase"`
	Old       string        `json:"old"`                 // the primary that is replaced
	Target    string        `json:"target,omitempty"`    // the standby that the operator named for a switchover
	Candidate string        `json:"candidate,omitempty"` // the standby that is being promoted, in PhasePromote
	Began     time.Time     `json:"began"`
	Since     time.Time     `json:"since"` // when Phase began
	Reason    string        `json:"reason,omitempty"`
	Chosen    *Chosen       `json:"chosen,omitempty"` // what the commits of Candidate are to wait for from the first one on; nil: the operator knows
	Forced    bool          `json:"forced,omitempty"` // the old primary of a switchover cannot write its files, so it is not asked to shut down
}

// KnownLog is how far the log of a backend went when a leader last heard of it.
type KnownLog struct {
	Backend string `json:"backend"`
	End     LSN    `json:"end"`
}

// BarrierBegun reports whether the barrier has begun: there must be no primary (S2).
func (o *Operation) BarrierBegun() bool {
	return o != nil && o.Phase != PhaseCheckpoint && o.Phase != PhaseDrain
}

// follows reports whether an operation of that kind may go from one phase to the
// next. Other ways end it.
func (o *Operation) follows(next Phase) bool {
	switch o.Phase {
	case PhaseCheckpoint:
		return next == PhaseDrain
	case PhaseDrain:
		return next == PhaseBarrier
	case PhaseBarrier:
		return next == PhaseDetach && o.Kind == Failover || next == PhaseStop && o.Kind == Switchover
	case PhaseStop:
		return next == PhasePromote || next == PhaseRestart || next == PhaseDetach
	case PhaseDetach:
		return next == PhasePromote
	case PhasePromote:
		return next == PhaseDetach
	case PhaseRestart, PhaseUnknown:
	}
	return false
}

// Address is a virtual address and who holds it (S8).
type Address struct {
	Address string    `json:"address"`          // with the length of its prefix, 10.77.0.100/24
	Holder  string    `json:"holder,omitempty"` // name of a member; "" nobody
	Since   time.Time `json:"since"`
}

// Fork is the end of a timeline in the history of a newer one: the LSN at which it
// was left (timeline history file).
type Fork struct {
	Timeline uint32 `json:"timeline"`
	End      LSN    `json:"end"`
}

// PrimaryTerm is the time in which a backend was the primary, on one timeline.
type PrimaryTerm struct {
	Timeline uint32 `json:"timeline"`
	Backend  string `json:"backend"`
}

// maxPrimaryTerms bounds State.PrimaryTerms.
const maxPrimaryTerms = 32

// Recovery is the rebuilding of a backend that an operator or S6 asked for. It
// goes on beside an Operation.
type Recovery struct {
	ID      uint64 `json:"id"`                 // the epoch that it began with; never used again
	InPlace bool   `json:"in_place,omitempty"` // the old data is removed first (S9)
	Failed  string `json:"failed,omitempty"`   // why the last attempt ended; "" none has
}
