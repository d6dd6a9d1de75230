package vip

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// lifetime is how long the kernel keeps an address that is not renewed. It must be a whole number of
	// seconds.
	lifetime = 2 * time.Second
	// renewEvery is the interval between renewals. It allows four attempts within one lifetime.
	renewEvery = 400 * time.Millisecond
	// staleAfter is the time since the last renewal after which the kernel may have removed the address. It
	// is slightly less than lifetime, because the kernel counts in jiffies.
	staleAfter = lifetime - 100*time.Millisecond
	// netlinkTimeout limits the wait for a netlink response.
	netlinkTimeout = time.Second

	// addressFlags are the netlink flags of each virtual IP. NOPREFIXROUTE keeps the kernel from adding a
	// route for it. NODAD, used only for IPv6, skips the kernel's duplicate address detection, because this
	// package sends its own probe.
	addressFlags = unix.IFA_F_NOPREFIXROUTE | unix.IFA_F_NODAD
)

// kernel reads and changes the IP addresses of this network namespace through netlink. It is safe for
// concurrent use.
type kernel struct{ *netlink.Handle }

func openKernel() (kernel, error) {
	h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return kernel{}, fmt.Errorf("open netlink socket: %w", err)
	}
	if err := h.SetSocketTimeout(netlinkTimeout); err != nil {
		h.Close()
		return kernel{}, fmt.Errorf("set timeout of netlink socket: %w", err)
	}
	return kernel{h}, nil
}

// netlinkAddr returns a virtual IP in the form in which it is added to an interface: a /32 or /128 with a
// short lifetime. The address is deprecated and, for IPv4, has host scope, so that Linux does not use it as
// the source of outgoing connections.
func netlinkAddr(addr netip.Addr, index int) *netlink.Addr {
	bits := addr.BitLen()
	a := &netlink.Addr{
		IPNet:       &net.IPNet{IP: addr.AsSlice(), Mask: net.CIDRMask(bits, bits)},
		LinkIndex:   index,
		Flags:       addressFlags,
		ValidLft:    int(lifetime / time.Second),
		PreferedLft: 0, // mark the address as deprecated from the start
	}
	if addr.Is4() {
		a.Flags &^= unix.IFA_F_NODAD
		a.Scope = unix.RT_SCOPE_HOST
	}
	return a
}

// set adds the address to the interface, or renews its lifetime if it is already present.
func (k kernel) set(addr netip.Addr, index int) error {
	return withHint(k.AddrReplace(nil, netlinkAddr(addr, index)))
}

// remove removes the address from the interface. It is not an error if the address or the interface does not
// exist.
func (k kernel) remove(addr netip.Addr, index int) error {
	err := k.AddrDel(nil, netlinkAddr(addr, index))
	if errors.Is(err, unix.EADDRNOTAVAIL) || errors.Is(err, unix.ENODEV) {
		return nil
	}
	return withHint(err)
}

// permanentError reports that a virtual IP is configured permanently on this host, outside of pgproxy.
type permanentError struct {
	addr netip.Addr
	on   string
}

func (e *permanentError) Error() string {
	return fmt.Sprintf("virtual IP %s is configured permanently on interface %s of this host; remove it, because pgproxy adds the address itself on the member that holds it", e.addr, e.on)
}

// removeLeftovers removes the given addresses from all interfaces. If one of them is configured permanently,
// it removes nothing and returns a permanentError.
func (k kernel) removeLeftovers(ours []netip.Addr) error {
	all, err := k.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list the addresses of this host: %w", withHint(err))
	}
	found := slices.DeleteFunc(all, func(a netlink.Addr) bool { return !slices.Contains(ours, fromIP(a.IP)) })
	for _, a := range found {
		if a.Flags&unix.IFA_F_PERMANENT != 0 {
			return &permanentError{fromIP(a.IP), k.name(a.LinkIndex)}
		}
	}
	var errs []error
	for _, a := range found {
		if err := k.AddrDel(nil, &a); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
			errs = append(errs, fmt.Errorf("remove %s from %s: %w", a.IPNet, k.name(a.LinkIndex), withHint(err)))
		}
	}
	return errors.Join(errs...)
}

// sourceAddr picks an address of the interface to use as the sender of a request for target. It skips the
// virtual IPs in ours and prefers an address in target's subnet. It returns the zero Addr if there is none.
func (k kernel) sourceAddr(index int, target netip.Addr, ours []netip.Addr) netip.Addr {
	family := netlink.FAMILY_V6
	if target.Is4() {
		family = netlink.FAMILY_V4
	}
	all, err := k.AddrList(&netlink.GenericLink{LinkAttrs: netlink.LinkAttrs{Index: index}}, family)
	if err != nil {
		return netip.Addr{}
	}
	var best netip.Addr
	for _, a := range all {
		own := fromIP(a.IP)
		if slices.Contains(ours, own) || a.Flags&unix.IFA_F_TENTATIVE != 0 {
			continue
		}
		if !best.IsValid() || a.Contains(target.AsSlice()) {
			best = own
		}
	}
	return best
}

func (k kernel) name(index int) string {
	link, err := k.LinkByIndex(index)
	if err != nil {
		return strconv.Itoa(index)
	}
	return link.Attrs().Name
}

func fromIP(ip net.IP) netip.Addr {
	addr, _ := netip.AddrFromSlice(ip)
	return addr.Unmap()
}

// errPrivileges names the capabilities that are missing if the kernel returns EPERM.
var errPrivileges = errors.New("pgproxy needs the capabilities CAP_NET_ADMIN and CAP_NET_RAW (systemd: AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW)")

// withHint adds advice for the operator to EPERM and EACCES errors from the kernel.
func withHint(err error) error {
	switch {
	case errors.Is(err, unix.EPERM):
		return fmt.Errorf("%w: %w", err, errPrivileges)
	case errors.Is(err, unix.EACCES): // Linux's inet6_addr_add returns this if IPv6 is disabled
		return fmt.Errorf("%w: is IPv6 disabled on the interface? (sysctl net.ipv6.conf.*.disable_ipv6)", err)
	}
	return err
}

// checkPrivileges returns an error unless this process has CAP_NET_ADMIN and CAP_NET_RAW.
func checkPrivileges() error {
	head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData // capabilities 0 to 31 and 32 to 63
	if err := unix.Capget(&head, &data[0]); err != nil {
		return fmt.Errorf("read the capabilities of this process: %w", err)
	}
	const want = 1<<unix.CAP_NET_ADMIN | 1<<unix.CAP_NET_RAW
	if data[0].Effective&want != want {
		return errPrivileges
	}
	return nil
}
