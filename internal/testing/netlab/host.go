package netlab

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// eth is the name of every host's first Ethernet interface.
const eth = "eth0"

const ifaNoDAD = unix.IFA_F_NODAD

// Host is a network namespace with an interface eth0 on the lab's switch.
type Host struct {
	Name string

	lab  *Lab
	site *Site      // nil unless Site.Add has created the host
	ip   netip.Addr // set together with site
}

// Namespace returns the name of the host's namespace, as used by `ip netns exec`.
func (h *Host) Namespace() string { return h.lab.namespace(h.Name) }

func (h *Host) path() string { return filepath.Join(namespaces, h.Namespace()) }

func (h *Host) port() string { return "p-" + h.Name }

func (h *Host) bridge() string {
	if h.site != nil {
		return h.site.bridge
	}
	return firstBridge
}

// Do calls f on a thread in the host's namespace. Sockets that f creates stay in that namespace. Goroutines
// that f starts run outside it.
func (h *Host) Do(f func() error) error { return inNamespace(h.Namespace(), f) }

// Command returns a command that runs a program on the host as root.
func (h *Host) Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "nsenter", append([]string{"--net=" + h.path(), "--", name}, args...)...)
}

// Start starts cmd on the host. Unlike with Command, the program can run as another user. cmd must not set
// Pdeathsig, because that signal would be tied to an arbitrary thread of the Go runtime.
func (h *Host) Start(cmd *exec.Cmd) error {
	return h.Do(func() error {
		if err := cmd.Start(); err != nil {
			return fmt.Errorf("start %s on host %s: %w", filepath.Base(cmd.Path), h.Name, err)
		}
		return nil
	})
}

// Processes returns the IDs of the processes on the host.
func (h *Host) Processes() ([]int, error) { return processesIn(h.path()) }

// DialContext connects from the host to an address in the lab. The address must be numeric, because the lab
// has no resolver. The method can be used as a pgx DialFunc.
func (h *Host) DialContext(ctx context.Context, network, address string) (conn net.Conn, err error) {
	if _, err := netip.ParseAddrPort(address); err != nil {
		return nil, fmt.Errorf("dial from host %s: %w", h.Name, err)
	}
	err = h.Do(func() error {
		conn, err = (&net.Dialer{FallbackDelay: -1}).DialContext(ctx, network, address)
		return err
	})
	return conn, err
}

// Listen is like net.Listen, in the host's namespace.
func (h *Host) Listen(network, address string) (l net.Listener, err error) {
	err = h.Do(func() error {
		l, err = net.Listen(network, address) //nolint:noctx // it does not block
		return err
	})
	return l, err
}

// Address is an IP address on one of a host's interfaces.
type Address struct {
	Prefix    netip.Prefix
	Interface string
	Valid     time.Duration // remaining lifetime; 0 if the address is permanent
}

// Addresses returns the current addresses of all the host's interfaces.
func (h *Host) Addresses() ([]Address, error) {
	var all []Address
	err := h.Do(func() error {
		links, err := netlink.LinkList()
		if err != nil {
			return err
		}
		for _, link := range links {
			addrs, err := netlink.AddrList(link, netlink.FAMILY_ALL)
			if err != nil {
				return err
			}
			for _, a := range addrs {
				all = append(all, toAddress(link, a))
			}
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read addresses of host %s: %w", h.Name, err)
	}
	return all, nil
}

func toAddress(link netlink.Link, a netlink.Addr) Address {
	ip, _ := netip.AddrFromSlice(a.IP)
	bits, _ := a.Mask.Size()
	out := Address{Prefix: netip.PrefixFrom(ip.Unmap(), bits), Interface: link.Attrs().Name}
	if forever := 1<<32 - 1; a.ValidLft > 0 && a.ValidLft < forever {
		out.Valid = time.Duration(a.ValidLft) * time.Second
	}
	return out
}

// Has reports whether the host has the IP address on any interface.
func (h *Host) Has(ip string) (bool, error) {
	want, err := netip.ParseAddr(ip)
	if err != nil {
		return false, fmt.Errorf("read address: %w", err)
	}
	all, err := h.Addresses()
	if err != nil {
		return false, err
	}
	for _, a := range all {
		if a.Prefix.Addr() == want {
			return true, nil
		}
	}
	return false, nil
}

// Hardware returns the Ethernet address of eth0.
func (h *Host) Hardware() (hw net.HardwareAddr, err error) {
	err = h.Do(func() error {
		link, err := netlink.LinkByName(eth)
		if err != nil {
			return fmt.Errorf("find %s of host %s: %w", eth, h.Name, err)
		}
		hw = link.Attrs().HardwareAddr
		return nil
	})
	return hw, err
}

// Neighbor is an entry of the ARP table or the IPv6 neighbor table.
type Neighbor struct {
	IP       netip.Addr
	Hardware net.HardwareAddr // nil until the address is resolved
}

// Neighbors returns the host's IPv4 and IPv6 neighbor entries.
func (h *Host) Neighbors() ([]Neighbor, error) {
	var all []Neighbor
	err := h.Do(func() error {
		found, err := netlink.NeighList(0, netlink.FAMILY_ALL)
		for _, n := range found {
			if ip, ok := netip.AddrFromSlice(n.IP); ok {
				all = append(all, Neighbor{IP: ip.Unmap(), Hardware: n.HardwareAddr})
			}
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read neighbours of host %s: %w", h.Name, err)
	}
	return all, nil
}
