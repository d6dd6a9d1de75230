package setup

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

// sourceFor returns the address from which this host reaches host:port.
func sourceFor(address string) (netip.Addr, error) {
	conn, err := net.Dial("udp", address) // This only chooses a route. It sends nothing.
	if err != nil {
		return netip.Addr{}, fmt.Errorf("find a route to %s: %w", address, err)
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), nil
}

// withSource adds the address from which this host reaches a server to a member's addresses. It can differ from
// all of them if the host has several in one subnet, and the servers admit only a member's addresses.
func withSource(addresses []netip.Addr, server string) []netip.Addr {
	if source, err := sourceFor(server); err == nil && !source.IsLoopback() && !slices.Contains(addresses, source) {
		return append(addresses, source)
	}
	return addresses
}

// replicationSource returns the host:port from which the standbys stream.
func replicationSource(p *invite.Preview) string {
	if i := slices.IndexFunc(p.Backends, func(b invite.Backend) bool { return b.Name == p.Primary }); i >= 0 {
		return cmp.Or(p.Backends[i].ReplicationAddress, p.PrimaryAddress)
	}
	return p.PrimaryAddress
}

// neighborOf returns this host's address in the subnet of host:port, or the zero value.
func (n *newcomer) neighborOf(address string) (own netip.Addr) {
	peer, _ := netip.ParseAddr(hostOf(address)) // A host name is in no subnet.
	for _, l := range n.networks {
		if l.prefix.Contains(peer) && (!own.IsValid() || l.prefix.Addr() == n.address) {
			own = l.prefix.Addr()
		}
	}
	if own == n.address {
		return own
	}
	return n.lifetimes.mostLasting(own, n.networks)
}

// findAddresses chooses this host's address on each network of the member that has sent p. given is the value of
// --address, dialed is the address of that member, and source is like sourceFor.
func (n *newcomer) findAddresses(given, dialed string, p *invite.Preview, source func(string) (netip.Addr, error)) (err error) {
	var theirs invite.Backend // the server of that member, or else the primary
	for _, b := range p.Backends {
		if b.Agent == p.Member || b.Name == p.Primary && theirs.Name == "" {
			theirs = b
		}
	}
	if given == "" {
		if n.address, err = source(cmp.Or(theirs.Address, dialed)); err != nil || n.address.IsLoopback() {
			n.address, err = source(dialed) // The servers may have addresses that only their own hosts can use.
		}
		n.address = n.lifetimes.mostLasting(n.address, n.networks)
	} else if n.address, err = netip.ParseAddr(given); err != nil || !slices.ContainsFunc(n.networks, func(l network) bool { return l.prefix.Addr() == n.address }) {
		err = fmt.Errorf("--address %s is not an IP address of this host", given)
	}
	if err != nil {
		return err
	}
	n.members = nil
	for _, address := range p.MemberAddresses {
		own := n.neighborOf(address)
		if hostOf(address) == hostOf(theirs.Address) {
			own = n.address
		}
		if own.IsValid() && !slices.Contains(n.members, own) {
			n.members = append(n.members, own)
		}
	}
	if len(n.members) == 0 {
		n.members = []netip.Addr{n.address}
	}
	if from, err := source(theirs.Address); err == nil && n.lifetimes[from] != temporary && from != n.address && !from.IsLoopback() && !slices.Contains(n.members, from) {
		n.members = append(n.members, from) // The servers admit only a member's addresses.
	}
	if theirs.ReplicationAddress == "" || n.witness {
		return nil
	}
	if n.replication, err = source(theirs.ReplicationAddress); err != nil {
		return fmt.Errorf("the cluster has a network for replication, and this host needs an address that reaches it: %w", err)
	}
	n.replication = n.lifetimes.mostLasting(n.replication, n.networks)
	return nil
}

// checkAddresses checks that the results of findAddresses will still work after a reboot. It returns notes for the plan.
func (n *newcomer) checkAddresses(p *invite.Preview, source func(string) (netip.Addr, error)) ([]string, error) {
	if p.HBABlock && !n.witness {
		if err := n.lifetimes.checkOutgoing(p.PrimaryAddress, source); err != nil {
			return nil, err
		}
	}
	return n.lifetimes.check(append([]netip.Addr{n.address, n.replication}, n.members...)...)
}
