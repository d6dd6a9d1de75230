package watchdog

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Status describes the members as the leader sees them, or as this member sees them if the leader is
// unavailable.
type Status struct {
	Leader  string         `json:"leader"` // empty if there is no leader
	Term    uint64         `json:"term"`
	Quorum  bool           `json:"quorum"` // true if a majority is connected
	Members []MemberStatus `json:"members"`
	// Awaited lists the members that may have taken over, and that this member waits for before it votes.
	Awaited []string `json:"awaited,omitempty"`
	// AwaitedSite is a site that may have taken over, if no other site has responded since this member started. The wait then
	// lasts 24 hours instead of failover.start_wait.
	AwaitedSite string `json:"awaited_site,omitempty"`
}

// MemberStatus describes one member in a Status.
type MemberStatus struct {
	Name    string      `json:"name"`
	Address string      `json:"address"`
	State   MemberState `json:"state"`
	Witness bool        `json:"witness,omitempty"`
	// Tolerated is true if the member is lost, but the leader still waits for it because of failover.tolerance.
	Tolerated bool `json:"tolerated,omitempty"`
	// NoVote is true if the member belongs to the cluster without a vote, as it does after a takeover.
	NoVote bool `json:"no_vote,omitempty"`
}

// MemberState is the state of a member as shown to operators.
type MemberState string

// These are the possible states of a member.
const (
	StateLeader   MemberState = "leader"
	StateFollower MemberState = "follower" // requested a lease within the last lease period
	StateLost     MemberState = "lost"     // no lease request within the last lease period
	StateJoining  MemberState = "joining"  // added, but not yet a voter
	StateNoMember MemberState = "not a member"
	StateUnknown  MemberState = "unknown" // no leader is available to report the state
)

// Status returns the leader's view of the members. If the leader does not respond, it returns this member's
// view.
func (w *Watchdog) Status(ctx context.Context) Status {
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	s, err := callLeader(ctx, w, "status", struct{}{}, func(_ context.Context, l *leadership) (Status, error) {
		return l.status(), nil
	})
	if err == nil {
		return s
	}
	n := w.node.Load()
	if n == nil {
		return Status{}
	}
	_, id := n.raft.LeaderWithID()
	return w.status(n, nameOf(id), func(string) MemberState { return StateUnknown })
}

func (l *leadership) status() Status {
	now := time.Now()
	s := l.w.status(l.n, l.w.deps.Name, func(id string) MemberState {
		l.mu.Lock()
		defer l.mu.Unlock()
		h := l.mu.members[l.w.memberOf(id)]
		if h == nil || h.id != id || now.Sub(h.lastRequestAt) > l.w.timers.Disconnected() {
			return StateLost
		}
		return StateFollower
	})
	reports := cluster.Reports(l.reports())
	for i := range s.Members {
		m := &s.Members[i]
		m.Tolerated = m.State == StateLost && now.Sub(cmp.Or(reports[m.Name].At, l.since)) < l.w.tolerant().GiveUp() && !reports.ProcessEnded(m.Name, now)
	}
	return s
}

// status builds a Status from the servers in the Raft configuration and the members that appear only in the
// configuration file.
func (w *Watchdog) status(n *node, leader string, state func(id string) MemberState) Status {
	awaited := valueOf(&w.peers.awaited)
	s := Status{Leader: leader, Term: n.raft.CurrentTerm(), Quorum: leader != "" && w.Split() == "", Awaited: awaited.members, AwaitedSite: awaited.site}
	listed := map[string]bool{}
	for _, server := range n.servers() {
		name := w.memberOf(string(server.ID))
		_, address := splitAddress(server.Address)
		m := MemberStatus{Name: name, Address: address, NoVote: server.Suffrage != raft.Voter}
		switch {
		case name == leader:
			m.State = StateLeader
		case server.Suffrage != raft.Voter && state(string(server.ID)) == StateFollower:
			m.State = StateJoining
		default:
			m.State = state(string(server.ID))
		}
		if c := w.config().member(name); c != nil {
			m.Witness = c.Witness
		}
		if r, ok := w.Reports()[name]; ok {
			m.Witness = r.Witness
		}
		listed[name] = true
		s.Members = append(s.Members, m)
	}
	absent := w.absentMembers.Load()
	for _, m := range w.config().Members {
		state := StateNoMember
		if len(listed) == 0 && absent != nil && slices.Contains(*absent, m.Name) {
			state = StateLost // a new cluster is waiting for this member
		}
		if !listed[m.Name] {
			s.Members = append(s.Members, MemberStatus{Name: m.Name, Address: m.Address, State: state, Witness: m.Witness})
		}
	}
	slices.SortStableFunc(s.Members, func(a, b MemberStatus) int { return strings.Compare(a.Name, b.Name) })
	return s
}
