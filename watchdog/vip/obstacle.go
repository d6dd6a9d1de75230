package vip

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Obstacle is a setting of this host that keeps it from answering the clients in the subnet of a virtual IP.
type Obstacle struct {
	Kind   string // cluster.AddressUnrouted, or cluster.AddressDetour if the result depends on a gateway
	Detail string // the virtual IP, the cause and the command that removes it
}

// FindObstacle inspects the routes and the ARP settings for the virtual IP, whether or not this host holds it. It
// needs no privilege and sends no packet.
//
// It finds nothing if the kernel cannot be queried or the interface has no carrier, which the Holder reports. It
// also finds nothing outside ModeLayer2, where the operator's commands may set up the routes.
func (c *Config) FindObstacle() (o Obstacle, found bool) {
	address, err := netip.ParsePrefix(c.Address)
	if err != nil {
		return o, false
	}
	k, err := openKernel()
	if err != nil {
		return o, false
	}
	defer k.Close()
	p, err := readIface(k, c.Interface)
	if err != nil || !p.carrier || !c.hasNeighbors(p) {
		return o, false
	}
	is4 := address.Addr().Is4()
	if level, from := sysctl(c.Interface, "arp_ignore"); is4 && k.ignoresARP(level, p.index, address.Addr()) {
		const text = "%s: %s ignores ARP requests for it; run sysctl -w net/ipv4/conf/%s/arp_ignore=1"
		return Obstacle{cluster.AddressUnrouted, fmt.Sprintf(text, c.Address, c.Interface, from)}, true
	}
	upMayAddRoute := len(c.Up) > 0 && !k.hasAddr(p.index, func(a netlink.Addr) bool { return fromIP(a.IP) == address.Addr() })
	if address.IsSingleIP() || upMayAddRoute { // with an up command, only the holder can tell
		return o, false
	}
	way, err := k.wayTo(address, p.index)
	if err != nil || way == ownInterface {
		return o, false
	}
	o.Detail = fmt.Sprintf("%[1]s: %[2]s has no route to it; give %[2]s an address in that subnet, or run ip route add %[3]s dev %[2]s", c.Address, c.Interface, address.Masked())
	filter, _ := sysctl(c.Interface, "rp_filter")
	switch dropsRequests := is4 && filter == 1; {
	case way == otherInterface && dropsRequests:
		o = Obstacle{cluster.AddressUnrouted, fmt.Sprintf("%s: its route uses another interface than %[2]s; run sysctl -w net/ipv4/conf/%[2]s/rp_filter=2", c.Address, c.Interface)}
	case way == noWay, dropsRequests:
		o.Kind = cluster.AddressUnrouted
	case way == otherGateway:
		o.Kind = cluster.AddressDetour
	}
	return o, o.Kind != ""
}

// way says how responses reach a subnet. A greater value is a better way.
type way uint8

const (
	noWay          way = iota
	otherGateway       // through a gateway on another interface
	otherInterface     // directly, but on another interface
	ownInterface       // on the interface of the virtual IP
)

// wayTo returns the best way to any part of the subnet of a virtual IP that is on the interface index. All routing
// tables count, because a rule may select one by the source address.
func (k kernel) wayTo(address netip.Prefix, index int) (best way, err error) {
	// The tables can be large, and the route to a neighbor settles the usual case.
	for _, neighbor := range []netip.Addr{address.Addr().Prev(), address.Addr().Next()} {
		if r, err := k.RouteGet(neighbor.AsSlice()); err == nil && len(r) > 0 && wayOf(r[0], address, index) == ownInterface {
			return ownInterface, nil
		}
	}
	family := netlink.FAMILY_V6
	if address.Addr().Is4() {
		family = netlink.FAMILY_V4
	}
	err = k.RouteListFilteredIter(family, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
		best = max(best, wayOf(r, address, index))
		return true
	})
	return best, err
}

// wayOf returns the way that one route offers to subnet.
func wayOf(r netlink.Route, subnet netip.Prefix, index int) way {
	overlaps := r.Dst == nil || r.Dst.Contains(subnet.Addr().AsSlice()) || subnet.Contains(fromIP(r.Dst.IP))
	switch {
	case r.Type != unix.RTN_UNICAST || !overlaps:
		return noWay
	case r.LinkIndex == index, slices.ContainsFunc(r.MultiPath, func(hop *netlink.NexthopInfo) bool { return hop.LinkIndex == index }):
		return ownInterface
	case r.Gw == nil && r.Via == nil && r.MultiPath == nil:
		return otherInterface
	}
	return otherGateway
}

// ignoresARP reports whether the given value of arp_ignore silences a /32 with host scope (Linux, ip-sysctl).
func (k kernel) ignoresARP(level, index int, addr netip.Addr) bool {
	if level == 2 { // the sender and the virtual IP must be in the subnet of one of the interface's addresses
		return !k.hasAddr(index, func(a netlink.Addr) bool { return fromIP(a.IP) != addr && a.Contains(addr.AsSlice()) })
	}
	return level == 3 || level == 8
}

// hasAddr reports whether an address of the interface matches. It returns true if the kernel cannot be queried.
func (k kernel) hasAddr(index int, matches func(netlink.Addr) bool) bool {
	all, err := k.AddrList(&netlink.GenericLink{LinkAttrs: netlink.LinkAttrs{Index: index}}, netlink.FAMILY_ALL)
	return err != nil || slices.ContainsFunc(all, matches)
}

// sysctl returns an IPv4 setting for which Linux uses the greater of the values for "all" and for the interface, and
// which of the two has supplied it.
func sysctl(iface, key string) (value int, from string) {
	for _, name := range []string{"all", iface} {
		text, _ := os.ReadFile("/proc/sys/net/ipv4/conf/" + name + "/" + key) // an unreadable value counts as 0
		if n, _ := strconv.Atoi(strings.TrimSpace(string(text))); n > value {
			value, from = n, name
		}
	}
	return value, from
}
