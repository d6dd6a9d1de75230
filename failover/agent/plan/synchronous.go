package plan

import (
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// GuaranteeView holds the facts from which NextGuarantee decides what to do about synchronous_standby_names.
type GuaranteeView struct {
	Backend string
	State   *cluster.State
	Standby bool
	Primary bool   // true if the server runs as the cluster's primary, on the cluster's timeline
	Setting string // current value of synchronous_standby_names
	Own     bool   // true if pgproxy has set synchronous_standby_names
	Loaded  string // when the server last loaded its configuration
	// Beneath is the operator's value outside postgresql.auto.conf, which applies as soon as that file has none.
	Beneath string
	Senders []Sender  // WAL senders of a primary
	Tested  TestWrite // the agent's last test commit that was seen waiting for a standby
}

// Sender is a row of pg_stat_replication.
type Sender struct {
	Name          string // application_name
	Slot          string
	Streams       bool // true if the standby has caught up, so that the state is "streaming"
	Priority      int  // sync_priority, as computed by the WAL sender; 0 if commits do not wait for it
	Flush, Replay cluster.LSN
	PID           int    // process ID of the WAL sender
	Stalled       bool   // true if the receiver has stopped confirming WAL
	Counts        bool   // true if sync_state is sync or quorum
	Address       string // address of the receiver
	Identity      Identity
}

// Identity is the result of checking whether a replication connection really comes from the standby whose
// slot or application_name it uses.
type Identity uint8

// These are the values of Identity.
const (
	IdentityVerified Identity = iota // the backend has the confirmed WAL, or the connection claims no backend
	IdentityPending                  // verification has no result yet
	IdentityDoubted                  // the connection confirms commits, and the backend has been unreachable for too long
	IdentityRefuted                  // the connection does not come from the backend
)

// IsImpostor reports whether the connection is known or suspected not to come from the standby it claims to be.
func (s *Sender) IsImpostor() bool {
	return s.Identity == IdentityDoubted || s.Identity == IdentityRefuted
}

// TestWrite records a commit by the agent that was observed waiting for a synchronous standby.
type TestWrite struct {
	// ID identifies the choice of synchronous standbys (cluster.Guarantee) that the commit tested. It is 0 if
	// there was no test commit.
	ID  uint64
	End cluster.LSN // flushed WAL position after the commit
}

// GuaranteeStep is the next action that puts the cluster's Guarantee, its choice of synchronous standbys,
// into effect.
type GuaranteeStep struct {
	Set      *string // new value for synchronous_standby_names, or nil
	HandBack bool    // true if synchronous_standby_names is to be reset to the operator's value
	Test     bool    // true if the agent has to verify that a commit waits for a standby
	InForce  uint64  // ID of the cluster.Guarantee that the primary is proven to enforce, or 0
	Waiting  uint64  // ID of the cluster.Guarantee under which commits wait during State.StrictPending, or 0
	Changed  bool    // true if Set undoes a change that was made outside pgproxy
}

// NextGuarantee returns the next step toward enforcing the Guarantee, which is pgproxy's choice of
// synchronous standbys. A Guarantee is in effect when all of the following hold:
//  1. The server has the matching synchronous_standby_names, and its WAL senders have applied it: enough of
//     the chosen standbys have a priority, and no other receiver has one.
//  2. A commit has since been observed waiting. This test is needed because PostgreSQL's backend processes do
//     not read the setting itself. They read a flag that the checkpointer sets when it processes the reload,
//     which a long fsync can delay.
//  3. Enough standbys have flushed the WAL up to that commit. They then also have all earlier commits, which
//     did not wait for them.
//
// While the cluster has a Guarantee and a primary, the agent fills in an empty setting on a standby, so that
// the checkpointer's flag is already set at a promotion. The agent also overwrites a value that a standby got
// with a base backup. That marks the value as pgproxy's own, to be reset when pgproxy stops managing the
// setting. With auto, the agent leaves an operator's value alone on every server.
func NextGuarantee(v GuaranteeView) GuaranteeStep {
	g := v.State.Guarantee
	yields := g != nil && g.Rule.Auto && v.OperatorNames() != ""
	hasOwnSetting := v.Setting != "" && (v.Own || yields)
	otherIsPrimary := v.State.Primary != "" && v.State.Primary != v.Backend
	switch {
	case v.State.Backend(v.Backend) == nil:
		// This member has not received the cluster state from a leader yet.
		return GuaranteeStep{}
	case g == nil:
		return GuaranteeStep{HandBack: v.Own || v.Generated(v.Setting) && v.Setting != v.Beneath}
	case v.State.Operation.BarrierBegun():
		// A failover or switchover is replacing the primary. Leave synchronous_standby_names to the
		// promotion, which sets it.
		return GuaranteeStep{}
	case v.Standby && otherIsPrimary && !hasOwnSetting:
		names := cluster.SyncNames{Method: cluster.SyncFirst, Num: 1, Names: []string{g.StandbyName(v.State.Primary)}}.String()
		return GuaranteeStep{Set: &names}
	case !v.Primary || yields: // The leader ends the Guarantee of a primary that yields.
		return GuaranteeStep{}
	}
	want := g.Setting()
	switch {
	case v.Setting != want:
		return GuaranteeStep{Set: &want, Changed: v.Tested.ID == g.ID && v.Own}
	case want == "": // Commits wait for no standby, so there is nothing to prove.
		return GuaranteeStep{}
	case !v.sendersAgree(g) && !v.State.StrictPending:
		return GuaranteeStep{}
	case v.Tested.ID != g.ID:
		return GuaranteeStep{Test: true}
	case v.State.StrictPending:
		return GuaranteeStep{Waiting: g.ID}
	}
	if v.ConfirmedBy(v.Tested.End) < g.Num {
		return GuaranteeStep{}
	}
	return GuaranteeStep{InForce: g.ID}
}

// ConfirmedBy counts the verified synchronous standbys that have flushed the WAL up to the given position.
func (v GuaranteeView) ConfirmedBy(to cluster.LSN) (n int) {
	for _, s := range v.Senders {
		if s.Priority > 0 && s.Flush >= to && s.Identity == IdentityVerified {
			n++
		}
	}
	return n
}

// Replicated reports whether enough verified synchronous standbys have flushed the WAL up to the given
// position. It also returns true if synchronous replication is off.
func (v GuaranteeView) Replicated(to cluster.LSN) bool {
	if v.Setting == "" && v.State.Guarantee == nil {
		return true
	}
	// PostgreSQL has already accepted this value, so a parse error is not expected.
	names, _ := cluster.ParseSyncNames(v.Setting)
	return v.ConfirmedBy(to) >= max(1, names.Num)
}

// sendersAgree reports whether enough of the chosen standbys are connected and no other receiver can confirm
// a commit.
func (v GuaranteeView) sendersAgree(g *cluster.Guarantee) bool {
	there := 0
	for _, s := range v.Senders {
		if s.Priority == 0 {
			continue
		}
		if !v.chosen(&s) {
			return false
		}
		there++
	}
	return there >= g.Num
}

// chosen reports whether the WAL sender s serves one of the synchronous standbys that pgproxy has chosen.
func (v GuaranteeView) chosen(s *Sender) bool {
	return slices.ContainsFunc(v.State.Guarantee.Standbys, func(by cluster.GuaranteedBy) bool { return v.serves(s, by.Backend) })
}

// serves reports whether the WAL sender s is connected to the given backend. It must use the backend's slot
// and one of its accepted application names, and the identity check must not have doubted or refuted it.
func (v GuaranteeView) serves(s *Sender, backend string) bool {
	return s.Slot == SlotName(backend) && v.HasAcceptedName(s, backend) && !s.IsImpostor()
}

// HasAcceptedName reports whether s has an application_name under which backend may confirm commits. Like
// PostgreSQL, it ignores case.
func (v GuaranteeView) HasAcceptedName(s *Sender, backend string) bool {
	names := []string{backend}
	if g := v.State.Guarantee; g != nil {
		names = g.AcceptedNames(backend)
	}
	return slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(s.Name, name) })
}

// Renamed reports whether all connected synchronous standbys have switched from their backend names to the
// unique application names that pgproxy has assigned to them.
func (v GuaranteeView) Renamed() bool {
	g := v.State.Guarantee
	usesBackendName := func(s Sender) bool { return v.chosen(&s) && g.By(s.Name) != nil }
	return g != nil && g.Token != "" && !slices.ContainsFunc(v.Senders, usesBackendName)
}

// Followers returns the backends that are streaming and could serve as synchronous standbys.
func (v GuaranteeView) Followers() []string {
	var all []string
	for i := range v.State.Backends {
		name := v.State.Backends[i].Name
		if slices.ContainsFunc(v.Senders, func(s Sender) bool { return s.Streams && !s.Stalled && v.serves(&s, name) }) {
			all = append(all, name)
		}
	}
	return all
}

// CaughtUp returns the Followers that have flushed the WAL up to the given position.
func (v GuaranteeView) CaughtUp(to cluster.LSN) []string {
	v.Senders = slices.DeleteFunc(slices.Clone(v.Senders), func(s Sender) bool { return s.Flush < to })
	return v.Followers()
}

// StalledStandbys returns the backends that are connected but have stopped confirming WAL.
func (v GuaranteeView) StalledStandbys() []string {
	var all []string
	for i := range v.State.Backends {
		name := v.State.Backends[i].Name
		if slices.ContainsFunc(v.Senders, func(s Sender) bool { return s.Stalled && v.serves(&s, name) }) {
			all = append(all, name)
		}
	}
	return all
}

// StuckSenders returns the process IDs of the WAL senders that commits still wait for, although their stalled
// standbys have been removed from synchronous_standby_names. Each WAL sender computes its own priority when
// it reloads the setting, so a frozen sender keeps its old one.
func (v GuaranteeView) StuckSenders() (pids []int) {
	g := v.State.Guarantee
	if g == nil || !v.Primary || v.Setting != g.Setting() {
		return nil
	}
	for _, s := range v.Senders {
		if s.Stalled && s.Priority > 0 && !v.chosen(&s) {
			pids = append(pids, s.PID)
		}
	}
	return pids
}
