package cluster

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// ErrEpoch is returned by Apply if Command.Expect is not the epoch of the State. The proposer based the
// command on an outdated State and should decide again.
var ErrEpoch = errors.New("the cluster state has changed")

// ErrUnknown is returned for a Command or State that a newer version wrote. A member that cannot decode a
// Raft log entry must stop, because skipping the entry would make its State differ from that of the other
// members.
var ErrUnknown = errors.New("unknown kind or format")

// Kind identifies what a Command does.
type Kind uint8

// The kinds of commands. Each comment names the main fields of Command that the kind uses in addition to At,
// Expect, and Reason or Cause.
const (
	KindUnknown      Kind = iota
	KindConfigure         // replaces the configured Backends and Addresses
	KindSetStatus         // sets the Status of Backend to up, waiting, down or quarantine
	KindSetRole           // sets the Role of a Backend that is not the primary to standby or unknown
	KindAdoptPrimary      // records Backend as the primary with Timeline, SystemID and History, and ends the operation
	KindClearPrimary      // leaves the cluster without a primary until one is adopted
	KindMarkRebuild       // marks a Backend whose WAL has diverged, so that it needs a new base backup; Off undoes that
	KindDetach            // takes Backend out of service; not allowed for the primary unless it is down
	KindAttach            // returns a detached Backend to StatusWaiting
	// KindBegin starts a failover or switchover (Operation) that replaces the primary named in Backend. It
	// uses Logs, and Target for a switchover.
	KindBegin
	// KindAdvance moves the current failover or switchover to Phase. For PhasePromote, Backend is the server
	// to promote. The command uses Logs and requires Expect.
	KindAdvance
	// KindAbandon gives up the promotion of Backend, marks that server to be rebuilt unless it is a DRBD
	// host, and returns the operation to PhaseDetach. It requires Expect.
	KindAbandon
	KindEnd           // aborts the current operation; requires Expect
	KindHold          // assigns the virtual IP Address to Member, or unassigns it if Member is empty
	KindSync          // records the observed synchronous standbys in Sync
	KindRecover       // starts a rebuild of Backend; uses InPlace and FromPrimary
	KindRecoverFailed // records that an attempt to rebuild Backend failed for Reason; a later attempt may succeed
	KindRecovered     // records that Backend was rebuilt and is streaming
	KindSetFailover   // disables automatic failover if Off is true, and enables it otherwise
	KindFormat        // raises the format level to Format
	KindPause         // pauses the primary, or resumes it if Off is true
	KindTrouble       // records that Backend has Problem with Reason as the detail, or ends the problem if Off is true
	// KindLoss records in Lost how much WAL of the former primary Backend its successor does not have. If
	// that is unknown, Reason says why.
	KindLoss
	// KindFault records a Problem of Member, by default an error in its configuration file. It ends the
	// problem if Off is true or Reason is empty.
	KindFault
	// KindSessionsEnded records that Backend terminated sessions in order to be promoted. Reason describes
	// the sessions.
	KindSessionsEnded
	// KindGuarantee records the synchronous standbys that pgproxy has chosen. If Chosen is nil, pgproxy
	// leaves synchronous_standby_names to the operator.
	KindGuarantee
	// KindInForce records that commits now wait for the synchronous standbys of the last KindGuarantee, and
	// that those standbys have all earlier commits. It requires Expect.
	KindInForce
	KindAcceptLoss // allows Backend to be promoted even if it lacks acknowledged commits
	// KindDisk records which DRBD disks have all commits. Disk holds the report, and Backend is the host that
	// owns the disk.
	KindDisk
	// KindOutage records that clients cannot write, with the cause in Reason. It also uses Silent and
	// SQLState. It ends the outage if Off is true, and a Reason then says why a loss of data cannot be ruled out.
	KindOutage
	// KindRenameStandbys starts the change of the standbys' application_names to unique names that are
	// derived from Token. It completes the change if Token is empty.
	KindRenameStandbys
	// KindImpostor records that an unknown replication client has confirmed commits under the name of the
	// standby Backend. If Token is set, that standby gets a new application_name.
	KindImpostor
	// KindTakeover records Takeover. It is applied to the snapshot that begins the new cluster, and is never
	// stored in the Raft log.
	KindTakeover
	KindRestart // begins a run of pgproxy restart for the backends in Due, or ends it if Off is true; Forced says that it was canceled
	// KindRestartStandby has the standby Backend restarted. If Off is true, it records the end of that restart,
	// which has failed if there is a Reason.
	KindRestartStandby
	KindResumeStrict // ends State.StrictSuspended or State.StrictPending
	KindCatchUp      // starts CatchUp, or ends the current one if that is nil; requires Expect
	KindHost         // records Host; Renew allows that for a host that was removed
	// KindOutbox applies Outbox to State.Outbox. It keeps the epoch.
	KindOutbox
	KindClaim    // binds a join token to a host
	KindMarks    // replaces State.Marks with Marks and keeps the epoch; requires Expect
	KindRestored // quarantines the last primary, Backend, because it has lost WAL; Forced sets State.Overwritten
	KindShare    // replaces State.Shared with Shared; Member names the member whose copy it is
	KindReversed // records that the agent of Backend has reversed a local change of the shared settings in Due
	KindLogical  // replaces State.Logical with Logical; requires Expect
	// KindForgetSlots acknowledges the loss of the logical slots in Due.
	KindForgetSlots
	KindUpgraded // commits the upgrade in progress with the SystemID and Timeline of the converted data; requires Expect
	// KindDowngrade gives up a committed upgrade, and begins a failover to Backend. Due lists the standbys that still have
	// the old version's data. It requires Expect.
	KindDowngrade
	KindSites     // replaces State.Sites with Sites
	KindTolerance // sets State.Tolerance to Tolerance
	KindSilences  // records Silences
	// These are the steps of pgproxy restore on Backend.
	KindBeginRestore
	KindDiscardRestore
	KindAcceptRestore // uses SystemID, Timeline and History; requires Expect
	KindCancelRestore // uses Forced; requires Expect
	KindWALGivenUp    // records that the primary has given up the WAL for Backend
	KindCrashed       // records that Backend has crashed and restarted
	KindMaxLoss       // sets State.MaxLoss to MaxLoss
	KindDamaged       // records that Backend has returned the error in Reason for a damaged page; Off withdraws that
	KindNetworks      // records Networks as those of the host of Member
)

var kindNames = []string{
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
	KindTakeover:       "takeover",
	KindRestart:        "restart",
	KindRestartStandby: "restart standby",
	KindResumeStrict:   "resume strict",
	KindCatchUp:        "catch up",
	KindHost:           "host",
	KindOutbox:         "outbox",
	KindClaim:          "claim",
	KindMarks:          "marks",
	KindRestored:       "restored",
	KindShare:          "share",
	KindReversed:       "reversed",
	KindLogical:        "logical slots",
	KindForgetSlots:    "forget slots",
	KindUpgraded:       "upgraded",
	KindDowngrade:      "downgrade",
	KindSites:          "sites",
	KindTolerance:      "tolerance",
	KindSilences:       "silences",
	KindBeginRestore:   "begin restore",
	KindDiscardRestore: "discard restore",
	KindAcceptRestore:  "accept restore",
	KindCancelRestore:  "cancel restore",
	KindWALGivenUp:     "WAL given up",
	KindCrashed:        "crashed",
	KindMaxLoss:        "max loss",
	KindDamaged:        "damaged",
	KindNetworks:       "networks",
}

// String returns the name under which the kind is stored in the Raft log.
func (k Kind) String() string { return enumName(kindNames, k) }

// MarshalText encodes the kind as its name. It returns ErrUnknown for an unknown kind.
func (k Kind) MarshalText() ([]byte, error) {
	if k == KindUnknown || int(k) >= len(kindNames) {
		return nil, fmt.Errorf("encode kind %d: %w", k, ErrUnknown)
	}
	return []byte(k.String()), nil
}

// UnmarshalText decodes the name of a kind.
func (k *Kind) UnmarshalText(text []byte) error { return parseEnum(k, kindNames, text, "command kind") }

// Command is one change to the State. It is stored as one entry of the Raft log.
type Command struct {
	Kind     Kind      `json:"kind"`
	At       time.Time `json:"at"`               // time of the proposal; Apply uses it instead of a clock
	Expect   uint64    `json:"expect,omitempty"` // epoch that the State must have, or 0 for any epoch
	Reason   string    `json:"reason,omitempty"` // explanation that is recorded in the event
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
	// The following fields require Release020.
	// Silent is the time since the old primary last responded (KindBegin), or since writes last succeeded
	// (KindOutage).
	Silent time.Duration `json:"silent,omitempty"`
	Lost   *Loss         `json:"lost,omitempty"`
	Logs   []KnownLog    `json:"logs,omitempty"`
	// The following fields require Release100.
	// Problem is the kind of problem for KindTrouble and KindFault. Up to Release020 it is zero, and
	// Reason holds the whole text of the problem.
	Problem    ProblemKind `json:"problem,omitempty"`
	Switchover bool        `json:"switchover,omitempty"` // KindSetStatus: the server was stopped for a switchover
	Until      time.Time   `json:"until,omitzero"`       // KindPause, KindDetach: when the operator expects to undo the command
	Renew      bool        `json:"renew,omitempty"`      // KindAdoptPrimary: replace the cluster's data with that of Backend
	// Chosen holds the synchronous standbys for KindGuarantee. For KindAdvance it holds those of the server
	// that is to be promoted.
	Chosen *Chosen     `json:"chosen,omitempty"`
	Disk   *DiskChange `json:"disk,omitempty"` // used by KindDisk
	// The following fields require Release101.
	SQLState string   `json:"sqlstate,omitempty"` // used by KindOutage
	Due      []string `json:"due,omitempty"`      // used by KindRestart, KindReversed, KindForgetSlots and KindDowngrade
	// Forced is set in a KindAdvance to PhaseDrain if the old primary cannot write its files, so that no
	// clean shutdown is attempted.
	Forced bool   `json:"forced,omitempty"`
	Token  string `json:"token,omitempty"` // used by KindRenameStandbys and KindImpostor
	// Override is set in a KindAdoptPrimary to accept Backend with any timeline and system identifier. Unlike
	// Renew, it marks no server to be rebuilt, so it suits a cluster without agents. A KindClearPrimary with
	// Override forgets the former primary, the timeline and the system identifier. For KindAcceptLoss, see acceptLoss.
	// The KindBegin of a failover has it to accept a loss for Target, and that of another operation to set Operation.Prepared.
	Override bool          `json:"override,omitempty"`
	Takeover *Takeover     `json:"takeover,omitempty"` // used by KindTakeover
	CatchUp  *CatchUp      `json:"catch_up,omitempty"` // used by KindCatchUp
	Host     *Host         `json:"host,omitempty"`     // used by KindHost
	Outbox   *OutboxChange `json:"outbox,omitempty"`   // used by KindOutbox
	Claim    *Claim        `json:"claim,omitempty"`    // used by KindClaim
	// The following fields require Release110.
	Marks   *Marks    `json:"marks,omitempty"`   // used by KindMarks
	Shared  *Shared   `json:"shared,omitempty"`  // used by KindShare
	Logical *Logical  `json:"logical,omitempty"` // used by KindLogical
	Slots   *SlotPlan `json:"slots,omitempty"`   // used by a KindAdvance to PhasePromote
	Upgrade *Upgrade  `json:"upgrade,omitempty"` // Version, MaxPause and Shared, for the KindBegin of a MajorUpgrade; Crashed, for a KindAdvance
	// Cause takes the place of Reason. The kinds that record an error message ignore it: KindFault,
	// KindRecoverFailed, and KindRestartStandby with Off. See Command.For.
	Cause *cause.Cause `json:"cause,omitempty"`
	// The following fields require Release120.
	FromPrimary bool              `json:"from_primary,omitempty"` // used by KindRecover
	Sites       map[string]string `json:"sites,omitempty"`        // used by KindSites
	// The following fields require Release130.
	Tolerance time.Duration `json:"tolerance,omitempty"` // used by KindTolerance
	Silences  []Silence     `json:"silences,omitempty"`  // used by KindSilences
	// The following fields require Release140.
	Unlogged bool `json:"unlogged,omitempty"` // the KindBegin of a switchover sets Operation.Unlogged
	// The following fields require Release150.
	MaxLoss time.Duration `json:"max_loss,omitempty"` // used by KindMaxLoss
	// The following fields require Release160.
	Networks []netip.Prefix `json:"networks,omitempty"` // used by KindNetworks
	Promoted *Promoted      `json:"promoted,omitempty"` // used by KindAdoptPrimary
}

// For returns the command in the form that s can store. Below Release110, that replaces Cause with its sentence.
// Below Release160, it omits Promoted.
func (c Command) For(s *State) Command {
	if c.Cause != nil {
		c.Reason, c.Cause = s.stored(c.Cause)
	}
	if s.Format < Release160 {
		c.Promoted = nil
	}
	return c
}

// stored returns either the text or the code with which s stores a cause.
func (s *State) stored(c *cause.Cause) (string, *cause.Cause) {
	codeTooNew := s.Format < Release120 && c.Is(cause.CertificateRejected) || s.Format < Release150 && c.Is(cause.OldDataGone) ||
		s.Format < Release160 && c.Is(syncCauses...)
	if s.Format < Release110 || c.Is(cause.Quoted) || codeTooNew {
		return c.Sentence(), nil
	}
	return "", c
}

// Known reports whether all members can decode the command, judging by the format level of s.
func (c Command) Known(s *State) bool { return c.requiredFormat() <= s.Format }

// requiredFormat returns the lowest format level at which all members can decode the command.
func (c Command) requiredFormat() int {
	switch {
	case c.Kind >= KindNetworks, c.Networks != nil, c.Promoted != nil, c.Chosen != nil && c.Chosen.Rule.Auto, c.Cause.Is(syncCauses...):
		return Release160
	case c.Kind >= KindMaxLoss, c.MaxLoss != 0, c.Marks != nil && c.Marks.Commits != nil, c.Problem == ProblemCommitsKept, c.Problem == ProblemDamaged,
		c.Cause.Is(cause.OldDataGone):
		return Release150
	case c.Unlogged, c.Kind >= KindCrashed, c.Problem == ProblemNotReady, c.Cause.Is(cause.AdmitsNoMember, cause.FetchingForDefect):
		return Release140
	case c.Kind >= KindTolerance, c.Tolerance != 0, c.Silences != nil, c.Kind == KindBegin && c.Override,
		c.Cause.Is(cause.Updated, cause.CrashRecovery), c.CatchUp != nil && c.CatchUp.needsRelease130():
		return Release130
	case c.Sites != nil, c.Chosen != nil && c.Chosen.Rule.OtherSite, c.CatchUp != nil && c.CatchUp.Near:
		return Release120
	case c.Kind >= KindDowngrade, c.FromPrimary, c.CatchUp != nil && c.CatchUp.Limited, c.Cause != nil && c.Cause.Inner.Is(cause.RefusesLogins, cause.NoStandbyAdmits, cause.NoneUpgraded, cause.OnlyUpgraded),
		c.Cause.Is(cause.CertificateRejected), c.Upgrade != nil && c.Upgrade.needsRelease120():
		return Release120
	case c.Kind >= KindMarks, c.Cause != nil, c.Shared != nil, c.Logical != nil, c.Slots != nil, c.Upgrade != nil,
		c.Kind == KindClearPrimary && c.Override:
		return Release110
	case c.Kind >= KindOutage, c.Forced, c.Override, c.Kind == KindMarkRebuild && c.Off, slices.Contains(release101Problems, c.Problem),
		slices.ContainsFunc(c.Backends, func(s Spec) bool { return s.Preference != Preference{} }):
		return Release101
	case c.Kind >= KindSessionsEnded, c.Kind == KindLoss && c.Lost == nil && c.Reason != "",
		c.Problem != ProblemUnknown, c.Switchover, c.Renew, !c.Until.IsZero(), c.Chosen != nil,
		slices.ContainsFunc(c.Backends, func(s Spec) bool { return s.Storage != "" }):
		return Release100
	case c.Kind == KindTrouble || c.Kind == KindLoss || c.Kind == KindFault:
		return Release020
	}
	return 0
}

func (c *CatchUp) needsRelease130() bool { return c.Sooner || c.Named }

func (u *Upgrade) needsRelease120() bool { return u.Shared != nil || u.Crashed || u.Link != "" }

// Spec holds the settings of a backend from the configuration file.
type Spec struct {
	Name           string     `json:"name"`
	Address        string     `json:"address"`
	Weight         int        `json:"weight"`
	Agent          string     `json:"agent,omitempty"`
	MaxConnections int        `json:"max_connections,omitempty"`
	Storage        string     `json:"storage,omitempty"`
	Preference     Preference `json:"preference,omitzero"`
}

// Difference is a setting whose value differs between two Specs of a backend.
type Difference struct {
	Key     string
	Was, Is any
}

// Differences returns the settings that differ between s and next. It ignores the name and the address.
func (s Spec) Differences(next Spec) (all []Difference) {
	for _, d := range []Difference{
		{"weight", s.Weight, next.Weight},
		{"agent", cmp.Or(s.Agent, "none"), cmp.Or(next.Agent, "none")},
		{"max_connections", s.MaxConnections, next.MaxConnections},
		{"storage", cmp.Or(s.Storage, "none"), cmp.Or(next.Storage, "none")},
		{"failover_priority", s.Preference.Priority(), next.Preference.Priority()},
		{"synchronous", !s.Preference.Async, !next.Preference.Async},
	} {
		if d.Was != d.Is {
			all = append(all, d)
		}
	}
	return all
}

// String formats the command as one line for tests and the pgproxy log. It omits the time and the epoch.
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
			b.WriteString(" as planned")
		}
	case KindSetRole:
		fmt.Fprintf(&b, " %s", c.Role)
	case KindBeginRestore, KindDiscardRestore, KindCancelRestore:
	case KindAdoptPrimary, KindUpgraded, KindAcceptRestore:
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
		if c.Upgrade != nil && c.Upgrade.Crashed {
			b.WriteString(" after a crash")
		}
		if c.Slots != nil && len(c.Slots.Lose) > 0 {
			fmt.Fprintf(&b, ", without the slots %s", shortList(c.Slots.Lose))
		}
	case KindHold:
		fmt.Fprintf(&b, " %s by %q", c.Address, c.Member)
	case KindSync:
		fmt.Fprintf(&b, " %s", c.Sync)
	case KindRecover:
		if c.InPlace {
			b.WriteString(" in place")
		}
		if c.FromPrimary {
			b.WriteString(" from the primary")
		}
	case KindSetFailover:
		b.WriteString(map[bool]string{false: " on", true: " off"}[c.Off])
	case KindPause:
		b.WriteString(map[bool]string{false: " on", true: " off"}[c.Off])
	case KindFormat:
		fmt.Fprintf(&b, " %d", c.Format)
	case KindMarkRebuild, KindRestart, KindRestartStandby, KindDamaged:
		if c.Off {
			b.WriteString(" off")
		}
	case KindCrashed, KindWALGivenUp, KindOutbox, KindMarks, KindRestored, KindShare, KindReversed, KindClearPrimary, KindDetach, KindAttach, KindAbandon, KindEnd,
		KindRecoverFailed, KindRecovered, KindSessionsEnded, KindInForce, KindAcceptLoss, KindTakeover, KindResumeStrict, KindClaim, KindDowngrade, KindUnknown:
	case KindTolerance:
		fmt.Fprintf(&b, " %v", c.Tolerance)
	case KindNetworks:
		fmt.Fprintf(&b, " of %s: %v", c.Member, c.Networks)
	case KindMaxLoss:
		fmt.Fprintf(&b, " %s", DescribeMaxLoss(c.MaxLoss))
	case KindSilences:
		fmt.Fprintf(&b, ": %s", describeSilences(c.Silences))
	case KindSites:
		for _, member := range slices.Sorted(maps.Keys(c.Sites)) {
			fmt.Fprintf(&b, " %s=%s", member, c.Sites[member])
		}
		if len(c.Sites) == 0 {
			b.WriteString(" end")
		}
	case KindLogical:
		fmt.Fprintf(&b, ": %s", c.Logical.describe())
	case KindForgetSlots:
		fmt.Fprintf(&b, " %s", shortList(c.Due))
	case KindDisk:
		if c.Disk != nil && c.Disk.On != "" {
			fmt.Fprintf(&b, ": only the disk of %s receives writes", c.Disk.On)
		}
	case KindGuarantee:
		if c.Chosen == nil {
			return b.String() + " ends"
		}
		fmt.Fprintf(&b, " by %s", c.Chosen)
	case KindTrouble:
		if c.Off {
			return b.String() + ": " + c.Problem.resolvedText()
		}
		return b.String() + ": " + c.Problem.text(c.Cause.Or(c.Reason))
	case KindOutage:
		if c.Off {
			return b.String() + " ends"
		}
		o := Outage{Cause: c.Reason, Coded: c.Cause, SQLState: c.SQLState}
		return fmt.Sprintf("%s for %v: %s", b.String(), c.Silent.Round(100*time.Millisecond), o.Why())
	case KindRenameStandbys:
		if c.Token == "" {
			b.WriteString(" done")
		}
	case KindImpostor:
		if c.Token != "" {
			b.WriteString(", which gets a new name")
		}
	case KindHost:
		if c.Host != nil {
			fmt.Fprintf(&b, " %s", c.Host.Name)
		}
	case KindCatchUp:
		if c.CatchUp == nil {
			b.WriteString(" ends")
		} else {
			fmt.Fprintf(&b, " %s to %v", c.CatchUp.Backend, c.CatchUp.End)
		}
	case KindFault:
		fmt.Fprintf(&b, " of %s", c.Member)
	case KindLoss:
		if c.Lost != nil {
			fmt.Fprintf(&b, " of %d transactions", c.Lost.Transactions)
		}
	}
	if why := c.Cause.Or(c.Reason); why != "" {
		fmt.Fprintf(&b, ": %s", why)
	}
	return b.String()
}

// EncodeCommand encodes c as a Raft log entry.
func EncodeCommand(c Command) ([]byte, error) {
	data, err := json.Marshal(c)
	if err != nil {
		return nil, fmt.Errorf("encode command: %w", err)
	}
	return data, nil
}

// DecodeCommand decodes the output of EncodeCommand. It returns ErrUnknown for an unknown kind. An unknown
// field is also an error.
func DecodeCommand(data []byte) (Command, error) {
	var c Command
	if err := decode(data, &c); err != nil {
		return Command{}, fmt.Errorf("decode command: %w", err)
	}
	if c.Kind == KindUnknown {
		return Command{}, fmt.Errorf("decode command: the command does not say what kind it is: %w", ErrUnknown)
	}
	return c, nil
}

// EncodeState encodes s for a Raft snapshot.
func EncodeState(s State) ([]byte, error) {
	var value any = s
	if s.Format <= Release020 {
		value = newLegacyState(s)
	}
	data, err := json.Marshal(value)
	if err != nil {
		return nil, fmt.Errorf("encode cluster state: %w", err)
	}
	return data, nil
}

// DecodeState decodes the output of EncodeState. It returns ErrUnknown for a newer format level. An unknown
// field is also an error.
func DecodeState(data []byte) (State, error) {
	// Check the format level first. For a newer State, that gives a more useful error than its first unknown
	// field.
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
	if level.Format <= Release020 {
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

// decode is like json.Unmarshal, but rejects unknown fields and trailing bytes.
func decode(data []byte, into any) error {
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("unexpected data after the JSON value")
	}
	return nil
}
