package cluster

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"
)

// ErrEpoch is returned by Apply for a Command whose Expect is not the epoch of
// the State: the proposer decided on an older one and should look again.
var ErrEpoch = errors.New("the cluster state has changed")

// ErrUnknown is returned for a Command or a State that a newer program wrote. Who
// cannot decode an entry of a log must stop: to skip it would fork the truth.
var ErrUnknown = errors.New("unknown kind or format")

// Kind says what a Command does.
type Kind uint8

// The kinds. Each names the fields of Command that it reads beside At, Expect
// and Reason.
const (
	KindUnknown        Kind = iota
	KindConfigure           // Backends, Addresses: the whole lists of the configuration file
	KindSetStatus           // Backend, Status: any but unknown, detached and recovering
	KindSetRole             // Backend, Role: standby or unknown, of one that is not the primary
	KindAdoptPrimary        // Backend, Timeline, SystemID, History; ends the operation under way
	KindClearPrimary        // nothing: there is no primary until one is adopted
	KindMarkRebuild         // Backend: holds WAL that is nobody's, comes back only by a base backup
	KindDetach              // Backend: an operator takes it out; never the primary, but one that is lost
	KindAttach              // Backend: back from Detach, waiting to be seen
	KindBegin               // Backend: the old primary; Operation, Logs, and for a switchover Target
	KindAdvance             // Phase, Logs, and for PhasePromote Backend: the candidate; Expect is required
	KindAbandon             // Backend: the candidate, to be rebuilt; back to PhaseDetach; Expect is required
	KindEnd                 // gives the operation under way up; Expect is required
	KindHold                // Address, Member: who holds it; "" nobody
	KindSync                // Sync
	KindRecover             // Backend, InPlace: an operator has it rebuilt
	KindRecoverFailed       // Backend: an attempt ended, Reason says why; a later one may succeed
	KindRecovered           // Backend: it was rebuilt and streams
	KindSetFailover         // Off
	KindFormat              // Format
	KindPause               // Off: false pauses, true resumes
	KindTrouble             // Backend, Problem: it has that problem, and Reason is the detail; or Off: not any more
	KindLoss                // Backend: the former primary, whose agent has found Lost, or Reason: why it cannot
	KindFault               // Member: its configuration file has the fault of Reason, or it has another Problem; "" or Off: none any more
	KindSessionsEnded       // Backend, Reason: the sessions that it has ended to become the primary
	KindGuarantee           // Chosen: whom the primary's commits are to wait for; nil: its operator knows
	KindInForce             // they do, since the last KindGuarantee; Expect is required
	KindAcceptLoss          // Backend: it is to take over although it may lack what was acknowledged
	KindDisk                // Backend, which holds the disk: which copies of it have everything, as Disk says
	KindOutage              // Silent, SQLState: writes fail, and Reason is the cause if it is known; or Off: they succeed again
	KindRenameStandbys      // Token: the standbys change to names made with it; "": their plain names no longer confirm commits
	KindImpostor            // Backend: something else has confirmed commits in its name; Token: a new one for it, or ""
)

var kindWords = []string{
	KindUnknown:        "unknown",
	KindConfigure:      "configure",
	KindSetStatus:      "set status",
	KindSetRole:        "set role",
	KindAdoptPrimary:   "adopt primary",
	KindClearPrimary:   "clear primary",
	KindMarkRebuild:    "mark rebuild",
	KindDetach:         "detach",
	KindAttach:         "attach",
	KindBegin:          "begin",
	KindAdvance:        "advance",
	KindAbandon:        "abandon",
	KindEnd:            "end",
	KindHold:           "hold",
	KindSync:           "sync",
	KindRecover:        "recover",
	KindRecoverFailed:  "recovery failed",
	KindRecovered:      "recovered",
	KindSetFailover:    "set failover",
	KindFormat:         "format",
	KindPause:          "pause",
	KindTrouble:        "trouble",
	KindLoss:           "loss",
	KindFault:          "fault",
	KindSessionsEnded:  "sessions ended",
	KindGuarantee:      "guarantee",
	KindInForce:        "in force",
	KindAcceptLoss:     "accept loss",
	KindDisk:           "disk",
	KindOutage:         "outage",
	KindRenameStandbys: "rename standbys",
	KindImpostor:       "impostor",
}

// String returns the word that stands in the log.
func (k Kind) String() string { return wordOf(kindWords, k) }

// MarshalText writes the word of String.
func (k Kind) MarshalText() ([]byte, error) {
	if k == KindUnknown || int(k) >= len(kindWords) {
		return nil, fmt.Errorf("encode kind %d: %w", k, ErrUnknown)
	}
	return []byte(k.String()), nil
}

// UnmarshalText reads the word of String.
func (k *Kind) UnmarshalText(text []byte) error { return parseWord(k, kindWords, text, "command kind") }

// Command is one change of the State, the entry of the log.
type Command struct {
	Kind     Kind      `json:"kind"`
	At       time.Time `json:"at"`               // when it was proposed; Apply reads no clock
	Expect   uint64    `json:"expect,omitempty"` // epoch that the proposer looked at; 0: any
	Reason   string    `json:"reason,omitempty"` // for the event log
	Backend  string    `json:"backend,omitempty"`
	Status   Status    `json:"status,omitempty"`
	Role     Role      `json:"role,omitempty"`
	Timeline uint32    `json:"timeline,omitempty"`
	SystemID uint64    `json:"system_id,omitempty"`
	Backends []Spec    `json:"backends,omitempty"`

	History   []Fork        `json:"history,omitempty"`
	Operation OperationKind `json:"operation,omitempty"`
	Target    string        `json:"target,omitempty"`
	Phase     Phase         `json:"phase,omitempty"`
	Addresses []string      `json:"addresses,omitempty"`
	Address   string        `json:"address,omitempty"`
	Member    string        `json:"member,omitempty"`
	Sync      Sync          `json:"sync,omitzero"`
	InPlace   bool          `json:"in_place,omitempty"`
	Off       bool          `json:"off,omitempty"`
	Format    int           `json:"format,omitempty"`
	// Of SecondRelease on:
	Silent time.Duration `json:"silent,omitempty"` // KindBegin: since the old primary last answered; KindOutage: since writes last worked
	Lost   *Loss         `json:"lost,omitempty"`
	Logs   []KnownLog    `json:"logs,omitempty"`
	// Of ThirdRelease on:
	Problem    ProblemKind `json:"problem,omitempty"`    // 0 up to SecondRelease, where Reason is a text, and "" the end
	Switchover bool        `json:"switchover,omitempty"` // KindSetStatus: it was stopped for a switchover
	Until      time.Time   `json:"until,omitzero"`       // KindPause, KindDetach: for how long the order is expected to stay
	Renew      bool        `json:"renew,omitempty"`      // KindAdoptPrimary: an operator wants its data for the whole cluster
	Chosen     *Chosen     `json:"chosen,omitempty"`     // KindGuarantee; KindAdvance to PhasePromote: for the candidate
	Disk       *DiskChange `json:"disk,omitempty"`       // KindDisk
	// Of FourthRelease on:
	SQLState string `json:"sqlstate,omitempty"` // KindOutage
	Forced   bool   `json:"forced,omitempty"`   // KindAdvance to PhaseDrain: see Operation.Forced
	Token    string `json:"token,omitempty"`    // KindRenameStandbys, KindImpostor
}

// Known reports whether all members know the command.
func (c Command) Known(s *State) bool { return c.level() <= s.Format }

// level returns the lowest one at which all members know the command.
func (c Command) level() int {
	switch {
	case c.Kind >= KindOutage, c.Forced, slices.Contains(fourthReleaseProblems, c.Problem):
		return FourthRelease
	case c.Kind >= KindSessionsEnded, c.Kind == KindLoss && c.Lost == nil && c.Reason != "",
		c.Problem != ProblemUnknown, c.Switchover, c.Renew, !c.Until.IsZero(), c.Chosen != nil,
		slices.ContainsFunc(c.Backends, func(s Spec) bool { return s.Storage != "" }):
		return ThirdRelease
	case c.Kind == KindTrouble || c.Kind == KindLoss || c.Kind == KindFault:
		return SecondRelease
	}
	return 0
}

// Spec is what the configuration file says about a backend.
type Spec struct {
	Name           string `json:"name"`
	Address        string `json:"address"`
	Weight         int    `json:"weight"`
	Agent          string `json:"agent,omitempty"`
	MaxConnections int    `json:"max_connections,omitempty"`
	Storage        string `json:"storage,omitempty"`
}

// Difference is a setting that two Specs of a backend have otherwise.
type Difference struct {
	Key     string
	Was, Is any
}

// Differences compares the settings of a backend, without its name and address.
func (s Spec) Differences(next Spec) (all []Difference) {
	for _, d := range []Difference{
		{"weight", s.Weight, next.Weight},
		{"agent", cmp.Or(s.Agent, "none"), cmp.Or(next.Agent, "none")},
		{"max_connections", s.MaxConnections, next.MaxConnections},
		{"storage", cmp.Or(s.Storage, "none"), cmp.Or(next.Storage, "none")},
	} {
		if d.Was != d.Is {
			all = append(all, d)
		}
	}
	return all
}

// String returns the command as one line without its time and epoch, for tests
// and logs.
func (c Command) String() string {
	var b bytes.Buffer
	b.WriteString(c.Kind.String())
	if c.Backend != "" {
		fmt.Fprintf(&b, " %s", c.Backend)
	}
	switch c.Kind {
	case KindConfigure:
		for _, s := range c.Backends {
			fmt.Fprintf(&b, " %s=%s", s.Name, s.Address)
		}
		for _, a := range c.Addresses {
			fmt.Fprintf(&b, " %s", a)
		}
	case KindSetStatus:
		fmt.Fprintf(&b, " %s", c.Status)
		if c.Switchover {
			b.WriteString(" for the switchover")
		}
	case KindSetRole:
		fmt.Fprintf(&b, " %s", c.Role)
	case KindAdoptPrimary:
		fmt.Fprintf(&b, " timeline %d system %d", c.Timeline, c.SystemID)
	case KindBegin:
		fmt.Fprintf(&b, " %s", c.Operation)
		if c.Target != "" {
			fmt.Fprintf(&b, " to %s", c.Target)
		}
	case KindAdvance:
		fmt.Fprintf(&b, " to %s", c.Phase)
		if c.Chosen != nil {
			fmt.Fprintf(&b, ", guaranteed by %s", c.Chosen)
		}
	case KindHold:
		fmt.Fprintf(&b, " %s by %q", c.Address, c.Member)
	case KindSync:
		fmt.Fprintf(&b, " %s", c.Sync)
	case KindRecover:
		if c.InPlace {
			b.WriteString(" in place")
		}
	case KindSetFailover:
		b.WriteString(map[bool]string{false: " on", true: " off"}[c.Off])
	case KindPause:
		b.WriteString(map[bool]string{false: " on", true: " off"}[c.Off])
	case KindFormat:
		fmt.Fprintf(&b, " %d", c.Format)
	case KindClearPrimary, KindMarkRebuild, KindDetach, KindAttach, KindAbandon, KindEnd,
		KindRecoverFailed, KindRecovered, KindSessionsEnded, KindInForce, KindAcceptLoss, KindUnknown:
	case KindDisk:
		if c.Disk != nil && c.Disk.On != "" {
			fmt.Fprintf(&b, ": only %s gets what is written", c.Disk.On)
		}
	case KindGuarantee:
		if c.Chosen == nil {
			return b.String() + " ends"
		}
		fmt.Fprintf(&b, " by %s", c.Chosen)
	case KindTrouble:
		if c.Off {
			return b.String() + ": " + c.Problem.over()
		}
		return b.String() + ": " + c.Problem.text(c.Reason)
	case KindOutage:
		if c.Off {
			return b.String() + " ends"
		}
		o := Outage{Cause: c.Reason, SQLState: c.SQLState}
		return fmt.Sprintf("%s for %v: %s", b.String(), c.Silent.Round(100*time.Millisecond), o.Why())
	case KindRenameStandbys:
		if c.Token == "" {
			b.WriteString(" done")
		}
	case KindImpostor:
		if c.Token != "" {
			b.WriteString(", which gets a new name")
		}
	case KindFault:
		fmt.Fprintf(&b, " of %s", c.Member)
	case KindLoss:
		if c.Lost != nil {
			fmt.Fprintf(&b, " of %d transactions", c.Lost.Transactions)
		}
	}
	if c.Reason != "" {
		fmt.Fprintf(&b, ": %s", c.Reason)
	}
	return b.String()
}

// EncodeCommand returns the bytes of c for a log.
func EncodeCommand(c Command) ([]byte, error) {
	data, err := json.Marshal(c)
	if err != nil {
		return nil, fmt.Errorf("encode command: %w", err)
	}
	return data, nil
}

// DecodeCommand reads what EncodeCommand wrote. A kind that this program
// does not know is ErrUnknown, a field that it does not know an error too.
func DecodeCommand(data []byte) (Command, error) {
	var c Command
	if err := decode(data, &c); err != nil {
		return Command{}, fmt.Errorf("decode command: %w", err)
	}
	if c.Kind == KindUnknown {
		return Command{}, fmt.Errorf("decode command: no kind: %w", ErrUnknown)
	}
	return c, nil
}

// EncodeState returns the bytes of s for a snapshot.
func EncodeState(s State) ([]byte, error) {
	var value any = s
	if s.Format <= SecondRelease {
		value = newLegacyState(s)
	}
	data, err := json.Marshal(value)
	if err != nil {
		return nil, fmt.Errorf("encode cluster state: %w", err)
	}
	return data, nil
}

// DecodeState reads what EncodeState wrote. A format that this program does
// not know is ErrUnknown, a field that it does not know an error too.
func DecodeState(data []byte) (State, error) {
	// The format is looked at first: a newer one explains the fields better than
	// the first strange name among them.
	var level struct {
		Format int `json:"format"`
	}
	if err := json.Unmarshal(data, &level); err != nil {
		return State{}, fmt.Errorf("decode cluster state: %w", err)
	}
	if level.Format > Format {
		return State{}, fmt.Errorf("decode cluster state: format %d: %w", level.Format, ErrUnknown)
	}
	var s State
	into, old := any(&s), legacyState{}
	if level.Format <= SecondRelease {
		into = &old
	}
	if err := decode(data, into); err != nil {
		return State{}, fmt.Errorf("decode cluster state: %w", err)
	}
	if into == &old {
		s = old.state()
	}
	if err := s.check(); err != nil {
		return State{}, fmt.Errorf("decode cluster state: %w", err)
	}
	return s, nil
}

// decode is json.Unmarshal that refuses unknown fields and trailing bytes.
func decode(data []byte, into any) error {
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("bytes after the end")
	}
	return nil
}
