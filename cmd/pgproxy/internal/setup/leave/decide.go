package leave

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/pcp"
)

// A leaverView is the cluster as the member that wants to leave it sees it.
type leaverView struct {
	member   string
	backend  string // name of this host's server; empty if it has none
	cluster  pcp.Watchdog
	nodes    []pcp.Node
	failover failover.Config
	plan     pcp.LeavePlan // zero without a majority
}

func priorityOf(n pcp.Node) int {
	if n.FailoverPriority == nil {
		return 1
	}
	return *n.FailoverPriority
}

func mayBeSynchronous(n pcp.Node) bool {
	return priorityOf(n) > 0 && (n.Synchronous == nil || *n.Synchronous)
}

// self returns the entry of this member, or nil if it has been removed from the cluster.
func (d leaverView) self() *pcp.Member {
	i := slices.IndexFunc(d.cluster.Members, func(m pcp.Member) bool { return m.Name == d.member && host.IsMember(m) })
	if i < 0 {
		return nil
	}
	return &d.cluster.Members[i]
}

// server returns the entry of this host's server, or a zero Node if the cluster has none.
func (d leaverView) server() pcp.Node {
	if i := slices.IndexFunc(d.nodes, func(n pcp.Node) bool { return n.Name == d.backend }); i >= 0 {
		return d.nodes[i]
	}
	return pcp.Node{}
}

func (d leaverView) otherMembers() []pcp.Member {
	return slices.DeleteFunc(slices.Clone(d.cluster.Members), func(m pcp.Member) bool { return m.Name == d.member || !host.IsMember(m) })
}

// lastAtSite reports whether this member has a site at which no other member serves clients.
func (d leaverView) lastAtSite() bool {
	site := d.self().Site
	return site != "" && !slices.ContainsFunc(d.otherMembers(), func(m pcp.Member) bool { return m.Site == site && !m.Witness })
}

func (d leaverView) otherServers() []pcp.Node {
	return slices.DeleteFunc(slices.Clone(d.nodes), func(n pcp.Node) bool { return n.Name == d.backend })
}

// refusal returns the reason why the cluster cannot do without this host now, or nil.
func (d leaverView) refusal() error {
	others := d.otherMembers()
	var lost []string
	for _, m := range others {
		if !host.IsConnected(m) {
			lost = append(lost, m.Name)
		}
	}
	switch {
	case !slices.ContainsFunc(others, func(m pcp.Member) bool { return !m.Witness }), d.backend != "" && len(d.otherServers()) == 0:
		return errors.New("this is the last host of the cluster; to stop using pgproxy, follow uninstall.md in the manual")
	case !d.cluster.Quorum:
		return errors.New("this member is not connected to a majority of the members; see pgproxy status")
	case 2*len(lost) >= len(others):
		return fmt.Errorf("the remaining members would have no majority without %s; start the missing members, or remove them with pgproxy watchdog remove", strings.Join(lost, " and "))
	case d.plan.Obstacle != "":
		return errors.New(d.plan.Obstacle)
	case d.server().Name == "":
		return nil
	case !slices.ContainsFunc(d.nodes, func(n pcp.Node) bool { return n.Role == "primary" && n.Status == "up" }):
		return errors.New("the cluster has no running primary, and this host's server may have the latest commits; see pgproxy status")
	case d.server().Role == "primary" && !slices.ContainsFunc(d.nodes, func(n pcp.Node) bool { return n.Name == d.plan.Successor }):
		return errors.New("this host has the primary, and no standby can replace it that streams, is not delayed, and has a failover_priority above 0; see pgproxy nodes")
	}
	return d.synchronousRefusal()
}

// removesLastStandby reports whether only one server is in use after this host has left.
func (d leaverView) removesLastStandby() bool {
	remaining := slices.DeleteFunc(d.otherServers(), func(n pcp.Node) bool { return n.Status != "up" })
	return d.server().Name != "" && len(remaining) == 1
}

// synchronousRefusal returns an error if commits would wait forever without this host's server.
func (d leaverView) synchronousRefusal() error {
	standbys := slices.DeleteFunc(d.otherServers(), func(n pcp.Node) bool { return !host.IsStreaming(n) })
	own := d.server()
	primary := d.nodes[slices.IndexFunc(d.nodes, func(n pcp.Node) bool { return n.Role == "primary" })]
	if own.Role == "primary" {
		isSuccessor := func(n pcp.Node) bool { return n.Name == d.plan.Successor }
		own = d.nodes[slices.IndexFunc(d.nodes, isSuccessor)]
		primary, standbys = own, slices.DeleteFunc(standbys, isSuccessor)
	}
	rule := d.failover.Rule()
	if rule == nil || rule.Auto && host.IsOperatorsChoice(own) {
		// The operator manages synchronous_standby_names. Another listed standby must be able to step in.
		if host.IsSynchronous(own) && !slices.ContainsFunc(standbys, func(n pcp.Node) bool { return n.SyncState == "potential" || n.SyncState == "quorum" }) {
			return errors.New("commits would wait forever, because no other standby in synchronous_standby_names could confirm them; change that setting first")
		}
		return nil
	}
	standbys = slices.DeleteFunc(standbys, func(n pcp.Node) bool { return !mayBeSynchronous(n) })
	remote := func(n pcp.Node) bool { return n.Site != "" && n.Site != primary.Site }
	if rule.Strict && rule.OtherSite && primary.Site != "" && !slices.ContainsFunc(standbys, remote) {
		return fmt.Errorf("failover.synchronous is strict and needs a standby outside the site %s, but none would remain; join another host first, or set failover.synchronous_site=any", primary.Site)
	}
	if remaining := len(standbys); rule.Strict && remaining < rule.Standbys {
		return fmt.Errorf("commits would wait forever: failover.synchronous is strict and needs %d synchronous standbys, but %d would remain; join another host first, or change the setting", rule.Standbys, remaining)
	}
	return nil
}
