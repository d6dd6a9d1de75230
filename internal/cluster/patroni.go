package cluster

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// PatroniReport is what a member has heard from Patroni, with failover.mode: patroni.
type PatroniReport struct {
	// Starting is true until the member has found the leader or has asked the Patroni of every backend.
	Starting bool `json:"starting,omitempty"`
	// Leader is the backend whose Patroni is known to hold the leader key. It is empty if there is none.
	Leader    string        `json:"leader,omitempty"`
	Paused    bool          `json:"paused,omitempty"`     // Patroni is in maintenance mode and promotes no server
	PausedFor time.Duration `json:"paused_for,omitempty"` // how long the member has known that
	Standby   bool          `json:"standby,omitempty"`    // a backend leads a standby cluster

	Members []PatroniMember `json:"members,omitempty"` // Patroni's list of members; nil if it is unknown
	ListAge time.Duration   `json:"list_age"`          // time since Members was read

	Trouble    string        `json:"trouble,omitempty"` // what keeps the member from following Patroni
	TroubleFor time.Duration `json:"trouble_for,omitempty"`
}

// PatroniMember is a server that Patroni manages.
type PatroniMember struct {
	Name          string `json:"name"`
	Address       string `json:"address"` // host:port of PostgreSQL
	NoLoadBalance bool   `json:"noloadbalance,omitempty"`
}

// Spec returns the backend for a member of Patroni, with the default weight.
func (m PatroniMember) Spec() Spec { return Spec{Name: m.Name, Address: m.Address, Weight: 1} }

// PatroniMemberOf returns the index of the member that has the address of b, or else its name. It returns -1
// if there is none.
func PatroniMemberOf(all []PatroniMember, b Spec) int {
	if i := slices.IndexFunc(all, func(m PatroniMember) bool { return m.Address == b.Address }); i >= 0 {
		return i
	}
	return slices.IndexFunc(all, func(m PatroniMember) bool { return m.Name == b.Name })
}

// PatroniAbstains reports whether Patroni is paused and has no leader, so that an operator manages the servers.
func (all Reports) PatroniAbstains(now time.Time) (paused bool) {
	for _, r := range all {
		if r.Patroni == nil || now.Sub(r.At) >= timing.StaleReport {
			continue
		}
		if r.Patroni.Leader != "" {
			return false
		}
		paused = paused || r.Patroni.Paused
	}
	return paused
}

// aloneWithoutPatroni reports whether a member has been unable to confirm Patroni's leader for some time,
// while another member can.
func (all Reports) aloneWithoutPatroni(member string, now time.Time) bool {
	r := all[member]
	f := r.Outcome.Failing()
	findsNoLeader := r.Patroni != nil && r.Patroni.Leader == "" && r.Patroni.Trouble != ""
	lacksPrimary := f != nil && f.Step == StepNoPrimary
	if !findsNoLeader || !lacksPrimary {
		return false
	}
	for _, other := range all {
		confirmsLeader := other.Patroni != nil && other.Patroni.Leader != ""
		writes := other.Outcome != nil && other.Outcome.settled()
		if confirmsLeader && writes && !other.Stale(now) {
			return true
		}
	}
	return false
}

// forgetPrimary makes a cluster that has no primary like one that has never had one. Its servers may then follow
// any timeline, and the lack of a primary is no outage.
func (e *edit) forgetPrimary(c Command) {
	if e.Former == "" {
		return
	}
	e.addEvent(Event{Kind: EventPrimaryGone, Backend: e.Former, Reason: c.Reason, Cause: c.Cause})
	e.Former, e.SystemID, e.Timeline, e.History, e.PrimaryTerms = "", 0, 0, nil, nil
	e.Sync, e.Guarantee, e.Interruption = Sync{}, nil, nil
}
