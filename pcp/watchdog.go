package pcp

import (
	"cmp"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Watchdog is the group of members as operators see it.
type Watchdog struct {
	Leader   string `json:"leader"` // name of a member; "" none is known
	Term     uint64 `json:"term"`
	Quorum   bool   `json:"quorum"`   // a majority of the voters is connected with the leader
	Failover bool   `json:"failover"` // false: an operator has switched it off
	// External: failover.mode is not managed. Another tool replaces a lost primary, or nobody does.
	External bool     `json:"external,omitempty"`
	Paused   *Pause   `json:"paused"` // null: nothing is
	Members  []Member `json:"members"`

	// Operation is the failover or switchover under way; null: none, or the member is of the first release.
	Operation *Operation `json:"operation,omitempty"`
	Problems  []Problem  `json:"problems"`         // null: the member is of an earlier release
	Outage    *Outage    `json:"outage,omitempty"` // nil while clients can write
}

// FailoverText says whether pgproxy replaces a lost primary.
func (w *Watchdog) FailoverText() string {
	switch {
	case !w.Failover:
		return "off"
	case w.External:
		return "left to others: failover.mode is not managed"
	default:
		return "on"
	}
}

// Pause is since when the primary rests, and by whose order.
type Pause struct {
	Since  time.Time `json:"since"`
	Reason string    `json:"reason,omitempty"`
	By     string    `json:"by,omitempty"`
}

// Operation is a change of the primary that is under way.
type Operation struct {
	Kind   string    `json:"kind"`         // failover or switchover
	From   string    `json:"from"`         // the primary that is replaced
	To     string    `json:"to,omitempty"` // "": not chosen yet
	Step   string    `json:"step"`
	Since  time.Time `json:"since"` // when it began
	Reason string    `json:"reason"`
	By     string    `json:"by,omitempty"` // who ordered it; "" nobody did
}

func newOperation(o *cluster.Operation) *Operation {
	if o == nil {
		return nil
	}
	return &Operation{
		Kind: o.Kind.String(), From: o.Old, To: cmp.Or(o.Candidate, o.Target), Step: o.Phase.String(),
		Since: o.Began, Reason: Brief(o.Reason), By: orderedBy(o.Reason),
	}
}

// Member is one pgproxy of the watchdog.
type Member struct {
	Name    string   `json:"name"`
	Address string   `json:"address"`
	State   string   `json:"state"` // leader, follower, joining, lost, not a member; unknown without a leader
	VIP     []string `json:"vip"`   // virtual addresses that the State gives it
	Witness bool     `json:"witness"`
	Differs string   `json:"differs"`           // how its configuration file differs from the State; "" it does not
	Version string   `json:"version,omitempty"` // of its program; "" not known
}

// The states of members that orders depend on.
const (
	stateLeader   = "leader"
	stateFollower = "follower"
	stateNone     = "not a member" // it only stands in a configuration file
)

// WatchdogStatus is what the watchdog knows.
type WatchdogStatus struct {
	Leader  string
	Term    uint64
	Quorum  bool
	Members []MemberStatus
}

// MemberStatus is one member, or one that only stands in a configuration file.
type MemberStatus struct {
	Name    string
	Address string
	Witness bool
	State   string // as Member.State
}

// newWatchdog joins what is known about the members.
func (d *Deps) newWatchdog(s *cluster.State, reports map[string]cluster.Reported) Watchdog {
	status, now := d.Watchdog(), time.Now()
	s = d.withOutage(s, now)
	w := Watchdog{
		Leader: status.Leader, Term: status.Term, Quorum: status.Quorum,
		Failover: !s.FailoverOff, External: !d.Managed, Members: make([]Member, len(status.Members)), Operation: newOperation(s.Operation),
		Problems: problems(append(s.Standing(), d.observed(s, reports, now)...), now),
	}
	if o := s.Outage; o != nil {
		w.Outage = &Outage{Since: o.Since, Cause: o.Cause, SQLState: o.SQLState, Text: o.Why()}
	} else if i := slices.IndexFunc(s.Problems, func(p cluster.Problem) bool { return p.Kind == cluster.ProblemWritesFail }); i >= 0 {
		w.Outage = &Outage{Since: s.Problems[i].Since, Cause: s.Problems[i].Detail, Text: s.Problems[i].Detail} // only the agent sees it
	}
	if s.Paused != nil {
		w.Paused = &Pause{Since: s.Paused.Since, Reason: s.Paused.Reason, By: orderedBy(s.Paused.Reason)}
	}
	for i, m := range status.Members {
		r := reports[m.Name]
		w.Members[i] = Member{
			Name: m.Name, Address: m.Address, State: m.State, VIP: []string{},
			Witness: m.Witness || r.Witness, Differs: r.Differs, Version: r.Version,
		}
		for _, a := range s.Addresses {
			if a.Holder == m.Name {
				w.Members[i].VIP = append(w.Members[i].VIP, a.Address)
			}
		}
	}
	return w
}
