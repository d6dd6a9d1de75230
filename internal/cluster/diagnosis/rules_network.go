package diagnosis

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/public"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// addresses finds the virtual IPs to which clients cannot connect.
func addresses(s *Snapshot) (all []Finding) {
	for _, a := range s.State.Addresses {
		if s.awaitsPrimary(a) {
			continue
		}
		since, why := s.Reports.Unavailable(a, s.Now)
		if why == nil && s.lostOnlyHolder(a) {
			since, why = time.Time{}, &cause.Cause{Code: cause.HolderUnreachable, Member: a.Holder}
		}
		if why != nil && s.Now.Sub(since) >= s.State.Timers().Tolerating(timing.OutageAfter) && s.State.LastPrimary() != "" {
			f := found(Finding{Kind: "address_unavailable", Since: since.Round(time.Second)}, a.Address+": "+why.String())
			f.Public = found(f, a.Address+": "+public.Cause(why).String()).Text
			all = append(all, f)
		} else if f, ok := s.neverReached(a); ok && why == nil {
			all = append(all, f)
		}
	}
	return all
}

// lostOnlyHolder reports whether the holder of a virtual IP was lost before it reported to the current leader, and no other
// member can hold that address.
func (s *Snapshot) lostOnlyHolder(a cluster.Address) bool {
	return slices.ContainsFunc(s.Members, func(m Member) bool { return m.Name == a.Holder && m.Lost && !m.Tolerated }) &&
		len(s.Reports) > 0 && !s.listed(a)
}

// listed reports whether a reporting member has a virtual IP in its configuration.
func (s *Snapshot) listed(a cluster.Address) bool {
	return slices.ContainsFunc(s.reporting(), func(m string) bool { r := s.Reports[m]; return r.Link(a.Address) != nil })
}

// neverReachedAfter is how long the members try to connect to a new holder before they report it.
const neverReachedAfter = 10 * time.Second

// neverReached finds that neither a member nor a client has connected to the holder of a virtual IP. That is only a note
// unless a member has reached an earlier holder, because a firewall may admit only the applications. Members at other
// sites do not count, because the address may not be routed there.
func (s *Snapshot) neverReached(a cluster.Address) (Finding, bool) {
	holder, kind := s.Reports[a.Holder], "address_unconfirmed"
	if l := holder.Link(a.Address); l == nil || !l.Held || l.Replication {
		return Finding{}, false
	}
	if o := holder.Outcome; o != nil && o.Served > 0 && holder.At.Add(-o.Served).After(a.Since) {
		return Finding{}, false
	}
	var names []string
	var port string
	for _, name := range s.reporting() {
		r := s.Reports[name]
		if slices.Contains(r.OnceReached, a.Address) {
			kind = "address_unavailable"
		}
		if name == a.Holder || s.State.MemberSite(name) != s.State.MemberSite(a.Holder) {
			continue
		}
		if !slices.ContainsFunc(r.NeverReached, func(u cluster.Unreached) bool {
			return u.Address == a.Address && u.Holder == a.Holder && u.For >= neverReachedAfter
		}) {
			return Finding{}, false
		}
		names, port = append(names, name), r.ClientPort
	}
	f := found(Finding{Kind: kind, Since: a.Since}, fmt.Sprintf("%s: %s cannot connect to port %s on %s, which has served no client since it took the address; check its firewall",
		a.Address, strings.Join(names, " and "), port, a.Holder))
	f.Public = f.Text
	return f, len(names) > 0
}

// networkProblemAfter is how long a fault of a link or an interface must last to be a problem.
const networkProblemAfter = 3 * time.Second

// blockageKinds has the kind of the finding for each kind of blockage.
var blockageKinds = map[cluster.Traffic]string{
	cluster.LargePackets: "large_packets_lost", cluster.LocalPorts: "no_free_ports",
	cluster.RejectedConnection: "connections_blocked", cluster.SilentConnection: "connections_blocked",
}

// network finds the faults of the members' descriptors, links, interfaces and addresses, with one finding for each member and kind.
// It ignores the links to a member without a report, because the loss of a whole member is a problem of its own.
func network(s *Snapshot) (all []Finding) {
	for _, member := range slices.Sorted(maps.Keys(s.Network)) {
		r := s.Network[member]
		var own []Finding
		details := make(map[string][]string)
		add := func(kind, detail string, lasted time.Duration) {
			if lasted < s.State.Timers().Tolerating(networkProblemAfter) {
				return
			}
			if details[kind] == nil {
				own = append(own, Finding{Kind: kind, Member: member, Since: before(r, lasted)})
			}
			details[kind] = append(details[kind], detail)
		}
		addBlockage := func(to string, b cluster.Blockage) {
			if b.Lasted(0) && blockageKinds[b.Of] != "" {
				add(blockageKinds[b.Of], to, b.For)
			}
		}
		if r.NoDescriptors > 0 {
			add("few_descriptors", "can open no file or connection", r.NoDescriptors)
		} else {
			add("few_descriptors", "refuses new clients", r.FewDescriptors)
		}
		for _, f := range r.Interfaces {
			if f.Gateways == "" {
				add("no_carrier", f.Interface, f.For)
			} else {
				add("gateway_unreachable", f.Gateways+" on "+f.Interface, f.For)
			}
		}
		for _, f := range r.AddressFaults {
			add(f.Kind, f.Detail, f.For)
		}
		for _, l := range r.MemberLinks {
			// A member that has just started may not have been checked again yet.
			if l.State == cluster.LinkDown && s.Network[l.To].Up >= networkProblemAfter {
				add("link_down", fmt.Sprintf("%s at %s (%s)", l.To, l.Address, l.Why), l.For)
			}
			addBlockage("member "+l.To+" at "+l.Address, l.Blockage)
		}
		for i := range s.State.Backends {
			addBlockage("server "+s.State.Backends[i].Name, r.ConnectionsTo(&s.State.Backends[i]))
		}
		for _, f := range own {
			all = append(all, found(f, strings.Join(details[f.Kind], ", ")))
		}
	}
	return all
}

// NoInterface is the kind of the cluster.AddressFault, and of the finding, for a virtual IP whose interface does not exist.
const NoInterface = "no_interface"

// AddressFault returns the text of the finding for a cluster.AddressFault.
func AddressFault(kind, detail string) string { return found(Finding{Kind: kind}, detail).Text }
