package setup

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// A lifetime says whether an address is likely to survive a reboot.
type lifetime int

const (
	static     lifetime = iota
	dynamic             // from DHCP or a router advertisement
	deprecated          // no longer renewed
	temporary           // from IPv6 privacy extensions (RFC 8981)
)

// lifetimes describes the addresses of this host.
type lifetimes map[netip.Addr]lifetime

func localLifetimes() (lifetimes, error) {
	addresses, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list this host's addresses: %w", err)
	}
	all := lifetimes{}
	for _, a := range addresses {
		ip, _ := netip.AddrFromSlice(a.IP) // The kernel's addresses are valid.
		all[ip.Unmap()] = lifetimeOf(ip.Unmap(), a.Flags)
	}
	return all, nil
}

func lifetimeOf(ip netip.Addr, flags int) lifetime {
	switch {
	case flags&unix.IFA_F_PERMANENT != 0:
		return static
	case flags&unix.IFA_F_TEMPORARY != 0 && ip.Is6(): // For IPv4, the flag marks a secondary address.
		return temporary
	case flags&unix.IFA_F_DEPRECATED != 0:
		return deprecated
	}
	return dynamic
}

// mostLasting returns ip or, if that is going to disappear, a more lasting address in the same subnet. It keeps a dynamic
// address, because the static one next to it may be another tool's virtual IP.
func (l lifetimes) mostLasting(ip netip.Addr, networks []network) netip.Addr {
	for _, n := range networks {
		if l[ip] > dynamic && n.prefix.Contains(ip) && l[n.prefix.Addr()] < l[ip] {
			ip = n.prefix.Addr()
		}
	}
	return ip
}

// check returns an error if one of the addresses is going to disappear, and a note for each that may change.
func (l lifetimes) check(addresses ...netip.Addr) (notes []string, err error) {
	for i, ip := range addresses {
		if l[ip] > dynamic {
			return nil, fmt.Errorf("the address %s is temporary or deprecated, and will not survive a reboot; give this host a static address, and name it with --address", ip)
		}
		if l[ip] == dynamic && !slices.Contains(addresses[:i], ip) {
			notes = append(notes, fmt.Sprintf("WARNING: the address %s is dynamic. Make sure that this host gets the same one after every reboot.", ip))
		}
	}
	return notes, nil
}

// checkOutgoing returns an error if this host connects to host:port from a temporary address. pgproxy's block in
// pg_hba.conf admits clients only from a member's recorded addresses. source is like sourceFor.
func (l lifetimes) checkOutgoing(server string, source func(string) (netip.Addr, error)) error {
	if from, err := source(server); err == nil && l[from] == temporary {
		return fmt.Errorf("this host connects from the temporary address %s, which changes, so the servers would refuse its clients; "+
			"set net.ipv6.conf.INTERFACE.use_tempaddr to 0 with sysctl, and turn off IPv6 privacy extensions in the network's configuration", from)
	}
	return nil
}
