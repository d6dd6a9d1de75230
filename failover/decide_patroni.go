package failover

import (
	"fmt"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// This file has the steps for failover.mode: patroni. They only record what Patroni has decided. Safety does
// not depend on them, because each member stops using the primary when its own lease from Patroni ends.

// patroniView merges what the reachable members have heard from Patroni.
type patroniView struct {
	leaders []string               // backends that some member knows to be Patroni's leader
	known   bool                   // some member has finished asking
	paused  bool                   // some member knows that Patroni is paused
	standby bool                   // some member knows that Patroni runs a standby cluster
	list    *cluster.PatroniReport // report with the most recent list of members, or nil
}

func (p *pass) patroniView() (v patroniView) {
	var newest cluster.Reported
	for _, member := range p.members() {
		r := p.in.Reports[member]
		if r.Patroni == nil || !p.in.present(member) {
			continue
		}
		v.known, v.paused = v.known || !r.Patroni.Starting, v.paused || r.Patroni.Paused
		v.standby = v.standby || r.Patroni.Standby
		if name := r.Patroni.Leader; name != "" && !slices.Contains(v.leaders, name) {
			v.leaders = append(v.leaders, name)
		}
		newerList := v.list == nil || r.At.Add(-r.Patroni.ListAge).After(newest.At.Add(-v.list.ListAge))
		if len(r.Patroni.Members) > 0 && newerList {
			v.list, newest = r.Patroni, r
		}
	}
	return v
}

// patroniDecides reports whether Patroni alone determines the primary. While Patroni is paused and has no
// leader, an operator manages the servers, so the rules of failover.mode: external apply.
func (p *pass) patroniDecides() bool {
	if p.in.Mode != ModePatroni {
		return false
	}
	v := p.patroniView()
	return !v.paused || len(v.leaders) > 0
}

// unlessPatroni returns a step that does nothing while Patroni determines the primary.
func unlessPatroni(step func(*pass)) func(*pass) {
	return func(p *pass) {
		if !p.patroniDecides() {
			step(p)
		}
	}
}

// followPatroni records the server that is Patroni's leader and runs as a primary, whatever its timeline and
// system identifier are. It clears the recorded primary if no member knows it to be the leader.
func followPatroni(p *pass) {
	if !p.patroniDecides() || p.state.Operation != nil {
		return
	}
	v := p.patroniView()
	var primaries []cluster.Observation
	for _, b := range p.activeBackends() {
		if o, ok := p.readyObservation(b); ok && o.Role == cluster.RolePrimary && slices.Contains(v.leaders, b.Name) {
			primaries = append(primaries, o)
		}
	}
	if len(primaries) == 1 {
		p.adoptPatroniLeader(primaries[0])
	}
	if v.known && p.state.Primary != "" && !slices.Contains(v.leaders, p.state.Primary) {
		p.clearPrimary(&cause.Cause{Code: cause.NotPatroniLeader})
	}
	if len(v.leaders) == 0 && v.standby {
		p.followStandbyCluster()
	} else if len(v.leaders) == 0 {
		p.wait("no backend is known to be Patroni's leader: %s", p.describeBackends())
	} else {
		p.wait("Patroni's leader is %s: %s", v.leaders[0], p.describeBackends())
	}
}

// followStandbyCluster forgets the former primary of a cluster that Patroni has demoted to a standby cluster.
func (p *pass) followStandbyCluster() {
	why := &cause.Cause{Code: cause.StandbyCluster}
	p.wait("%s", why)
	if p.state.Primary == "" {
		p.propose(cluster.Command{Kind: cluster.KindOutage, Off: true})
		p.propose(cluster.Command{Kind: cluster.KindClearPrimary, Override: true, Cause: why})
	}
}

// adoptPatroniLeader records the observed server as the primary. The event says so if the server may lack
// commits of the previous primary.
func (p *pass) adoptPatroniLeader(o cluster.Observation) {
	c := cluster.Command{Kind: cluster.KindAdoptPrimary, Backend: o.Backend, Timeline: p.state.TimelineFor(o), SystemID: o.SystemID, Override: true}
	switch last := p.state.LastPrimary(); {
	case !p.sameCluster(o):
		c.Reason = "Patroni's leader, with another system identifier"
	case o.NoPositions != "" && o.Backend == p.state.Primary:
		return
	case o.NoPositions != "":
		c.Reason = "Patroni's leader"
	case o.Timeline < p.state.Timeline:
		c.Reason = fmt.Sprintf("Patroni's leader, although the timeline was already %d", p.state.Timeline)
	case o.Timeline == p.state.Timeline && last != "" && last != o.Backend:
		c.Reason = fmt.Sprintf("Patroni's leader, although %s was the primary of this timeline", last)
	case o.Timeline == p.state.Timeline && o.Backend == p.state.Primary:
		return
	default:
		c.Reason, c.Override = "Patroni's leader", false
	}
	p.propose(c)
}

// patroniBackends returns the backends for the State: those of the configuration file, or else Patroni's
// members. A member with the tag noloadbalance gets weight 0. The result is nil if neither list is known.
//
// Patroni drops a member from its list when that member's Patroni has stopped. The server stays a backend if
// it is the last primary, if an operator has detached it, or if Patroni is paused.
func (p *pass) patroniBackends() []cluster.Spec {
	v := p.patroniView()
	if v.list == nil {
		return p.in.Backends
	}
	all := slices.Clone(p.in.Backends)
	if len(all) == 0 {
		for _, b := range p.state.Backends { // keep the order, because pgpool-II's commands number the servers
			i := slices.IndexFunc(v.list.Members, func(m cluster.PatroniMember) bool { return m.Name == b.Name })
			replaced := cluster.PatroniMemberOf(v.list.Members, b.Spec()) >= 0
			listIncomplete := v.paused || !v.known
			stays := listIncomplete || b.Name == p.state.LastPrimary() || b.Status == cluster.StatusDetached
			if i >= 0 {
				all = append(all, v.list.Members[i].Spec())
			} else if !replaced && stays {
				all = append(all, b.Spec())
			}
		}
		for _, m := range v.list.Members {
			if p.state.Backend(m.Name) == nil {
				all = append(all, m.Spec())
			}
		}
	}
	for i, s := range all {
		if m := cluster.PatroniMemberOf(v.list.Members, s); m >= 0 && v.list.Members[m].NoLoadBalance {
			all[i].Weight = 0
		}
	}
	return all
}
