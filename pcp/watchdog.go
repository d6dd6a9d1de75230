package pcp

import (
	"cmp"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
)

// Watchdog describes the members and the overall condition of the cluster for operators.
type Watchdog struct {
	Leader   string `json:"leader"` // name of the leader; empty if unknown
	Term     uint64 `json:"term"`
	Quorum   bool   `json:"quorum"`   // true if a majority of the members is connected to the leader
	Failover bool   `json:"failover"` // false if an operator has disabled automatic failover
	// External is true if pgproxy itself never replaces a lost primary: failover.mode is not managed, or no
	// backend has an agent.
	External bool `json:"external,omitempty"`
	Patroni  bool `json:"patroni,omitempty"` // true if failover.mode is patroni
	// NoBackends is true for the cluster main if the configuration has backends only in its clusters section.
	NoBackends bool     `json:"no_backends,omitempty"`
	Paused     *Pause   `json:"paused"` // null unless the cluster is paused
	Members    []Member `json:"members"`

	// Operation is the failover or switchover in progress. It is absent if there is none.
	Operation *Operation `json:"operation,omitempty"`
	Problems  []Problem  `json:"problems"`
	Outage    *Outage    `json:"outage,omitempty"` // nil while clients can write
	// Hints is advice on how the clients of the responding member could be served faster.
	Hints []string `json:"hints,omitempty"`
}

// FailoverText describes whether automatic failover is enabled, for display.
func (w *Watchdog) FailoverText() string {
	switch {
	case w.Patroni:
		return "handled by Patroni"
	case !w.Failover:
		return "off"
	case w.External:
		return "not handled by pgproxy (that requires agents and failover.mode: managed)"
	default:
		return "on"
	}
}

// Pause describes when the cluster was paused, and by which operator.
type Pause struct {
	Since  time.Time `json:"since"`
	Reason string    `json:"reason,omitempty"`
	By     string    `json:"by,omitempty"`
}

// Operation is a failover or switchover in progress.
type Operation struct {
	Kind   string    `json:"kind"`         // "failover" or "switchover"
	From   string    `json:"from"`         // primary that is being replaced
	To     string    `json:"to,omitempty"` // server to be promoted; empty until one is chosen
	Step   string    `json:"step"`
	Since  time.Time `json:"since"` // start of the operation
	Reason string    `json:"reason"`
	By     string    `json:"by,omitempty"` // operator who requested the operation, if any
}

func newOperation(o *cluster.Operation) *Operation {
	if o == nil {
		return nil
	}
	to := o.Candidate
	if o.Kind != cluster.MajorUpgrade { // its target is promoted only in a rollback
		to = cmp.Or(to, o.Target)
	}
	return &Operation{
		Kind: o.Kind.String(), From: o.Old, To: to, Step: o.Phase.String(),
		Since: o.Began, Reason: Brief(o.Cause.Or(o.Reason)), By: operatorOf(o.Cause, o.Reason),
	}
}

// Member describes one pgproxy process of the cluster.
type Member struct {
	Name    string   `json:"name"`
	Address string   `json:"address"`
	State   string   `json:"state"` // "leader", "follower", "joining", "lost" or "not a member"; "unknown" without a leader
	VIP     []string `json:"vip"`   // virtual IPs that the cluster state assigns to the member; a lost member serves none
	Witness bool     `json:"witness"`
	Site    string   `json:"site,omitempty"` // empty in a cluster without sites
	// Differs describes how the member's configuration file differs from the cluster state, if it does.
	Differs string `json:"differs"`
	Version string `json:"version,omitempty"` // pgproxy version of the member; empty if unknown
	// Links lists the member's links to the other members. It is absent if their state is unknown.
	Links []Link `json:"links,omitempty"`
}

// Link is the way from a member to one address of another member.
type Link struct {
	To      string `json:"to"`
	Address string `json:"address"`
	// State is "up", "down", or "unused" for an address on a network that the member is not connected to.
	State  string    `json:"state"`
	Since  time.Time `json:"since,omitzero"`   // since when the link has been down
	Reason string    `json:"reason,omitempty"` // why the link is down
}

// newLinks converts the links that a member has reported at the given time.
func newLinks(reported []cluster.MemberLink, at time.Time) (all []Link) {
	for _, l := range reported {
		link := Link{To: l.To, Address: l.Address, State: l.State, Reason: l.Why}
		if l.State == cluster.LinkDown {
			link.Since = at.Add(-l.For).Round(time.Second)
		}
		all = append(all, link)
	}
	return all
}

// These are the values of Member.State that commands check.
const (
	stateLeader    = "leader"
	stateFollower  = "follower"
	stateLost      = "lost"
	stateUnknown   = "unknown"
	stateNotMember = "not a member" // listed in a configuration file, but not part of the Raft cluster
)

// WatchdogStatus is the Raft membership as the watchdog reports it.
type WatchdogStatus struct {
	Leader  string
	Term    uint64
	Quorum  bool
	Members []MemberStatus
	Awaited []string // members that may have taken over, and that a starting member waits for
	// AwaitedSite and TakeoverOn are the values of those fields in CutOff.
	AwaitedSite, TakeoverOn string
	// Empty lists the members that respond without a cluster state, while this one has no lease.
	Empty []string
	// Links, Interfaces and AddressFaults describe the network of this member. They are known even without a leader.
	Links         []cluster.MemberLink
	Interfaces    []cluster.InterfaceFault
	AddressFaults []cluster.AddressFault
	// The remaining fields describe the limits of a cluster of two members. Unauthenticated readers see them too.
	Indispensable []string  // members whose loss would stop writes
	SlowDevices   []string  // a warning for each fence device that may need too long
	Started       time.Time // when this member started
	// Broken names the member that keeps the cluster from recording changes, because its data_dir takes no writes.
	// Healthy then names the other one.
	Broken, Healthy string
}

// present reports whether a member is the leader or is in contact with it.
func (s *WatchdogStatus) present(member string) bool {
	return slices.ContainsFunc(s.Members, func(m MemberStatus) bool {
		return m.Name == member && (m.State == stateLeader || m.State == stateFollower)
	})
}

// networkReports returns the reports of the members that are present, with the current state of the network of
// this member, which is named self.
func (s *WatchdogStatus) networkReports(reports cluster.Reports, self string, now time.Time) cluster.Reports {
	own := reports[self]
	own.At, own.MemberLinks, own.Interfaces, own.AddressFaults = now, s.Links, s.Interfaces, s.AddressFaults
	all := cluster.Reports{self: own}
	for name, r := range reports {
		if name != self && s.present(name) {
			all[name] = r
		}
	}
	return all
}

// MemberStatus describes a member, or a prospective member that is only listed in a configuration file.
type MemberStatus struct {
	Name    string
	Address string
	Witness bool
	State   string // same values as Member.State
	// Tolerated is true if the member is lost, but the leader still waits for it.
	Tolerated bool
	NoVote    bool // the member belongs to the cluster without a vote
}

// omittedKinds lists the kinds that Watchdog.Problems omits. Programs that read it may derive them from other
// responses, and would show them twice. A new kind does not belong here.
var omittedKinds = []string{"no_primary", "operation_late", "node_down", "node_quarantined", "agent", "member_lost", "configuration"}

// newWatchdog builds a Watchdog from a snapshot, the membership and the problems.
func (d *Deps) newWatchdog(snapshot diagnosis.Snapshot, status WatchdogStatus, problems []Problem) Watchdog {
	s, reports, network := snapshot.State, snapshot.Reports, snapshot.Network
	w := Watchdog{
		Leader: status.Leader, Term: status.Term, Quorum: status.Quorum, NoBackends: d.HasNoBackends(),
		Failover: !s.FailoverOff, External: !s.FailsOver(d.Managed), Patroni: d.Patroni, Members: make([]Member, len(status.Members)), Operation: newOperation(s.Operation),
		Problems: slices.DeleteFunc(slices.Clone(problems), func(p Problem) bool { return slices.Contains(omittedKinds, p.Kind) }),
	}
	if d.Hints != nil {
		w.Hints = d.Hints()
	}
	if o := s.Outage; o != nil {
		w.Outage = &Outage{Since: o.Since, Cause: o.Coded.Or(o.Cause), SQLState: o.SQLState, Text: o.Why()}
		if c := cmp.Or(cause.Of(o.Coded, o.Cause), o.Latest()); !c.Is(cause.Quoted) {
			w.Outage.Code = string(c.Code)
		}
	} else if i := slices.IndexFunc(s.Problems, func(p cluster.Problem) bool { return p.Kind == cluster.ProblemWritesFail }); i >= 0 {
		// The cluster state has no outage record, but the primary's agent has reported failing writes. Show
		// that as the outage.
		w.Outage = &Outage{Since: s.Problems[i].Since, Cause: s.Problems[i].Detail, Text: s.Problems[i].Detail}
	}
	if p := s.Paused; p != nil {
		w.Paused = &Pause{Since: p.Since, Reason: p.Cause.Or(p.Reason), By: operatorOf(p.Cause, p.Reason)}
	}
	for i, m := range status.Members {
		r := reports[m.Name]
		w.Members[i] = Member{
			Name: m.Name, Address: m.Address, State: m.State, VIP: []string{},
			Witness: m.Witness || r.Witness, Site: s.MemberSite(m.Name), Differs: r.Differs, Version: r.Version,
			Links: newLinks(network[m.Name].MemberLinks, network[m.Name].At),
		}
		for _, a := range s.Addresses {
			if a.Holder == m.Name {
				w.Members[i].VIP = append(w.Members[i].VIP, a.Address)
			}
		}
	}
	return w
}
