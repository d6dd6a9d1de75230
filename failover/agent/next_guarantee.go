package agent

import (
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// GuaranteeView is what NextGuarantee looks at.
type GuaranteeView struct {
	Backend string
	State   *cluster.State
	Standby bool
	Primary bool      // it runs as the recorded primary on the recorded timeline
	Setting string    // its synchronous_standby_names
	Own     bool      // that was set by pgproxy
	Senders []Sender  // of a primary
	Tested  TestWrite // the last one
}

// Sender is a row of pg_stat_replication.
type Sender struct {
	Name          string // application_name
	Slot          string
	Streams       bool // it has sent all that it had when the standby connected
	Priority      int  // in the list that the process sending to it goes by; 0: commits do not wait for it
	Flush, Replay cluster.LSN
	PID           int    // of the WAL sender
	Stalled       bool   // its receiver has stopped confirming WAL
	Counts        bool   // its sync_state is sync or quorum
	Address       string // of its client
	Identity      Identity
}

// TestWrite is a commit of the agent's own that was seen to wait for a standby.
type TestWrite struct {
	ID  uint64      // of the Guarantee that was set then; 0: there was none
	End cluster.LSN // of the log after it
}

// GuaranteeStep is what is to be done for the Guarantee.
type GuaranteeStep struct {
	Set      *string // synchronous_standby_names is to be that
	HandBack bool    // synchronous_standby_names is its operator's again
	Test     bool    // a TestWrite is needed
	InForce  uint64  // ID of the Guarantee that is in force; 0 none
	Changed  bool    // of Set: somebody else has changed what was in force
}

// NextGuarantee returns the next step. A Guarantee is in force by these rules:
//  1. the server has the setting, and the processes that send its log go by it: exactly the chosen standbys have a priority
//  2. since then a commit has been seen to wait. Backends do not look at the setting, but at a flag that the checkpointer sets when it
//     gets to the reload, which may be after a long fsync
//  3. enough of the standbys have the log up to where it ended then, and so all that was acknowledged before without them
//
// A standby has some value all the time: after its promotion the checkpointer's flag need not change. One that came with a copy of the
// primary is replaced, so that it is handed back with the others.
func NextGuarantee(v GuaranteeView) GuaranteeStep {
	g := v.State.Guarantee
	switch {
	case v.State.Backend(v.Backend) == nil: // this member has not met its leader yet
		return GuaranteeStep{}
	case g == nil:
		return GuaranteeStep{HandBack: v.Own}
	case v.State.Operation.BarrierBegun(): // the promotion sets it
		return GuaranteeStep{}
	case v.Standby && (v.Setting == "" || !v.Own) && v.State.Primary != "" && v.State.Primary != v.Backend:
		names := cluster.SyncNames{Method: cluster.SyncFirst, Num: 1, Names: []string{v.State.Primary}}.String()
		return GuaranteeStep{Set: &names}
	case !v.Primary:
		return GuaranteeStep{}
	}
	want := g.Setting()
	switch {
	case v.Setting != want:
		return GuaranteeStep{Set: &want, Changed: v.Tested.ID == g.ID && v.Own}
	case want == "" || !v.sendersAgree(g):
		return GuaranteeStep{}
	case v.Tested.ID != g.ID:
		return GuaranteeStep{Test: true}
	}
	if v.confirmedBy(v.Tested.End) < g.Num {
		return GuaranteeStep{}
	}
	return GuaranteeStep{InForce: g.ID}
}

// confirmedBy counts the verified synchronous standbys that have the WAL up to a position.
func (v GuaranteeView) confirmedBy(to cluster.LSN) (n int) {
	for _, s := range v.Senders {
		if s.Priority > 0 && s.Flush >= to && s.Identity == IdentityVerified {
			n++
		}
	}
	return n
}

// sendersAgree reports whether enough of the chosen standbys are connected, and nothing else can confirm a commit.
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

// chosen reports whether a sender serves one of the standbys of the Guarantee.
func (v GuaranteeView) chosen(s *Sender) bool {
	return slices.ContainsFunc(v.State.Guarantee.Standbys, func(by cluster.GuaranteedBy) bool { return v.serves(s, by.Backend) })
}

// serves reports whether a sender has the slot of a backend and a name under which that can confirm commits, and is no impostor.
func (v GuaranteeView) serves(s *Sender, backend string) bool {
	return s.Slot == slotName(backend) && v.hasAcceptedName(s, backend) && !s.impostor()
}

// named reports whether a sender has a name under which a backend can confirm commits. PostgreSQL ignores case.
func (v GuaranteeView) hasAcceptedName(s *Sender, backend string) bool {
	names := []string{backend}
	if g := v.State.Guarantee; g != nil {
		names = g.AcceptedNames(backend)
	}
	return slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(s.Name, name) })
}

// Renamed reports whether the chosen standbys that are connected have changed to their unique names.
func (v GuaranteeView) Renamed() bool {
	g := v.State.Guarantee
	return g != nil && g.Token != "" && !slices.ContainsFunc(v.Senders, func(s Sender) bool { return v.chosen(&s) && g.By(s.Name) != nil })
}

// Followers returns the backends that stream, and that commits could wait for.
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

// stalled returns the backends that are connected and confirm no WAL.
func (v GuaranteeView) stalled() []string {
	var all []string
	for i := range v.State.Backends {
		name := v.State.Backends[i].Name
		if slices.ContainsFunc(v.Senders, func(s Sender) bool { return s.Stalled && v.serves(&s, name) }) {
			all = append(all, name)
		}
	}
	return all
}

// stuckSenders returns the WAL senders of stalled standbys that have not taken the present setting over. PostgreSQL goes by the
// priority that each sender has given itself, so commits would still wait for one that is stopped.
func (v GuaranteeView) stuckSenders() (pids []int) {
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
