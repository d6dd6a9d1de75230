package vip

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/mdlayher/packet"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// packetSize is the size of the receive buffer. An ARP packet has 28 bytes, and a neighbor advertisement with
// its IPv6 header and one option has 72.
const packetSize = 256

// neighborSocket is a packet socket for ARP or neighbor discovery of one IP address on one interface. It
// receives only packets that claim that address. It is not safe for concurrent use.
type neighborSocket struct {
	addr  netip.Addr
	iface iface
	hw    net.HardwareAddr
	conn  *packet.Conn
	buf   [packetSize]byte
}

// openNeighborSocket opens a socket for addr on interface p. The socket starts to queue matching packets
// immediately.
func openNeighborSocket(addr netip.Addr, p iface) (*neighborSocket, error) {
	hw := hardwareAddr(p.hardware)
	if len(hw) != len(zeroMAC) {
		return nil, fmt.Errorf("open packet socket: the interface's hardware address %q is not an Ethernet address", p.hardware)
	}
	protocol, program := unix.ETH_P_IPV6, ndpFilter
	if addr.Is4() {
		protocol, program = unix.ETH_P_ARP, arpFilter
	}
	filter, err := bpf.Assemble(program(addr))
	if err != nil {
		return nil, fmt.Errorf("assemble packet filter: %w", err)
	}
	// In datagram mode, the kernel adds and removes the Ethernet header.
	conn, err := packet.Listen(&net.Interface{Index: p.index, HardwareAddr: hw}, packet.Datagram, protocol, &packet.Config{Filter: filter})
	if err != nil {
		return nil, fmt.Errorf("open packet socket: %w", withHint(err))
	}
	return &neighborSocket{addr: addr, iface: p, hw: hw, conn: conn}, nil
}

func (l *neighborSocket) close() {
	if l != nil {
		_ = l.conn.Close() // no data is buffered, so the error does not matter
	}
}

// sendRequest sends one ARP request or neighbor solicitation for the socket's address, with from as the
// sender IP. If to is nil, the request is broadcast or multicast.
func (l *neighborSocket) sendRequest(from netip.Addr, to net.HardwareAddr) error {
	var f frame
	var err error
	if l.addr.Is4() {
		if to == nil {
			to = broadcast
		}
		f, err = arpRequest(l.hw, from, l.addr, to)
	} else {
		f, err = ndpSolicitation(l.hw, from, l.addr, to)
	}
	if err != nil {
		return fmt.Errorf("build neighbor request for %s: %w", l.addr, err)
	}
	return l.send(f)
}

// announce tells the neighbors that this interface owns the socket's address.
func (l *neighborSocket) announce() error {
	make := ndpAnnouncement
	if l.addr.Is4() {
		make = arpAnnouncement
	}
	frames, err := make(l.hw, l.addr)
	if err != nil {
		return fmt.Errorf("build announcement for %s: %w", l.addr, err)
	}
	for _, f := range frames {
		if err := l.send(f); err != nil {
			return err
		}
	}
	return nil
}

func (l *neighborSocket) send(f frame) error {
	if _, err := l.conn.WriteTo(f.payload, &packet.Addr{HardwareAddr: f.to}); err != nil {
		return fmt.Errorf("send packet for %s: %w", l.addr, withHint(err))
	}
	return nil
}

// readClaim waits for another host to claim the socket's address and returns that host's MAC address. It
// returns nil if the deadline passes or ctx ends first.
func (l *neighborSocket) readClaim(ctx context.Context, deadline time.Time) (net.HardwareAddr, error) {
	if err := l.conn.SetReadDeadline(deadline); err != nil {
		return nil, fmt.Errorf("set deadline: %w", err)
	}
	defer context.AfterFunc(ctx, func() { _ = l.conn.SetReadDeadline(time.Unix(1, 0)) })()
	for last := false; ; {
		n, from, err := l.conn.ReadFrom(l.buf[:])
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded) && !last && ctx.Err() == nil:
			// Read once more. If the process was paused past the deadline, a response that arrived in time
			// may still be queued.
			last = true
			if err := l.conn.SetReadDeadline(time.Now().Add(time.Millisecond)); err != nil {
				return nil, fmt.Errorf("set deadline: %w", err)
			}
			continue
		case errors.Is(err, os.ErrDeadlineExceeded):
			return nil, nil
		case err != nil:
			return nil, fmt.Errorf("receive packets for %s: %w", l.addr, withHint(err))
		}
		var owner net.HardwareAddr
		if l.addr.Is4() {
			owner = arpOwner(l.buf[:n], l.addr)
		} else {
			owner = ndpOwner(l.buf[:n], l.addr, sender(from))
		}
		if owner == nil || bytes.Equal(owner, l.hw) {
			continue
		}
		if own, err := isLocalHardware(owner); err != nil || !own {
			return owner, err
		}
	}
}

// isLocalHardware reports whether the MAC address belongs to an interface of this host. By default
// (arp_ignore 0), Linux answers for its addresses on every interface, and two interfaces may be on the same
// Ethernet segment.
func isLocalHardware(hw net.HardwareAddr) (bool, error) {
	all, err := net.Interfaces()
	if err != nil {
		return false, fmt.Errorf("check whether hardware address %s is local: %w", hw, err)
	}
	return slices.ContainsFunc(all, func(i net.Interface) bool { return bytes.Equal(i.HardwareAddr, hw) }), nil
}

func sender(from net.Addr) net.HardwareAddr {
	if a, ok := from.(*packet.Addr); ok && len(a.HardwareAddr) == len(zeroMAC) {
		return a.HardwareAddr
	}
	return nil
}
