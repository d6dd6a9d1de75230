package vip

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
)

// lan is a virtual Ethernet switch with hosts attached.
type lan struct {
	*netlab.Lab
	t *testing.T
}

func newLAN(t *testing.T) *lan {
	t.Helper()
	l, err := netlab.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	})
	return &lan{l, t}
}

// node is a host on a lan.
type node struct {
	*netlab.Host
	*netlink.Handle
	t        *testing.T
	ns       string
	index    int // interface index of eth0
	hardware string
}

// host adds a host with 10.77.0.N/24 and fd00::N/64.
func (l *lan) host(name string, n int) *node {
	l.t.Helper()
	host, err := l.Add(name, fmt.Sprintf("10.77.0.%d/24", n), fmt.Sprintf("fd00::%d/64", n))
	if err != nil {
		l.t.Fatal(err)
	}
	h := &node{Host: host, t: l.t, ns: host.Namespace()}
	h.inside(func() error {
		if h.Handle, err = netlink.NewHandle(unix.NETLINK_ROUTE); err != nil {
			return err
		}
		l.t.Cleanup(h.Close)
		link, err := h.LinkByName("eth0")
		if err == nil {
			h.index, h.hardware = link.Attrs().Index, link.Attrs().HardwareAddr.String()
		}
		return err
	})
	return h
}

// carrier connects or disconnects the host's network link.
func (n *node) carrier(up bool) {
	n.t.Helper()
	if err := n.Carrier(up); err != nil {
		n.t.Fatal(err)
	}
}

func ip(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command("ip", args...).CombinedOutput()
	if err != nil {
		t.Fatalf("ip %s: %v: %s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// inside runs f on a thread in the host's network namespace. Sockets that f opens stay in that namespace.
func (n *node) inside(f func() error) {
	n.t.Helper()
	if err := n.Do(f); err != nil {
		n.t.Fatalf("on %s: %v", n.Name, err)
	}
}

// addrs returns the kernel's entries for the address on this host.
func (n *node) addrs(address string) []netlink.Addr {
	n.t.Helper()
	all, err := n.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		n.t.Fatalf("list addresses of %s: %v", n.ns, err)
	}
	var found []netlink.Addr
	for _, a := range all {
		if a.IP.String() == address {
			found = append(found, a)
		}
	}
	return found
}

func (n *node) has(address string) bool { return len(n.addrs(address)) > 0 }

// claimant returns a socket on which the host can claim an address that it does not have.
func (n *node) claimant(address string) *neighborSocket {
	n.t.Helper()
	var socket *neighborSocket
	n.inside(func() (err error) {
		socket, err = openNeighborSocket(netip.MustParseAddr(address), iface{index: n.index, carrier: true, hardware: n.hardware})
		return err
	})
	n.t.Cleanup(socket.close)
	return socket
}

// neighbour returns the MAC address that the host has cached for the address, or "" if there is none.
func (n *node) neighbour(address string) string {
	n.t.Helper()
	family := netlink.FAMILY_V4
	if strings.Contains(address, ":") {
		family = netlink.FAMILY_V6
	}
	all, err := n.NeighList(n.index, family)
	if err != nil {
		n.t.Fatalf("list neighbours of %s: %v", n.ns, err)
	}
	for _, e := range all {
		if e.IP.String() == address {
			return e.HardwareAddr.String()
		}
	}
	return ""
}

// arpPacket describes an ARP packet that a host has received.
type arpPacket struct{ kind, sender, target, senderHW, targetHW string }

// packets starts capturing ARP packets on the host, and returns a function that waits for the next one.
func (n *node) packets() (next func() arpPacket) {
	n.t.Helper()
	var fd int
	n.inside(func() (err error) {
		if fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM, 0); err != nil {
			return err
		}
		n.t.Cleanup(func() { unix.Close(fd) })
		const arpBigEndian = 0x0608
		if err := unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: arpBigEndian, Ifindex: n.index}); err != nil {
			return err
		}
		return unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: int64(patience / time.Second)})
	})
	return func() arpPacket {
		n.t.Helper()
		for b := make([]byte, 128); ; {
			switch k, err := unix.Read(fd, b); {
			case errors.Is(err, unix.EINTR):
			case err != nil:
				n.t.Fatalf("no further ARP packet on %s: %v", n.Name, err)
			case k >= 28:
				return arpPacket{
					kind:   map[byte]string{1: "request", 2: "reply"}[b[7]],
					sender: net.IP(b[14:18]).String(), target: net.IP(b[24:28]).String(),
					senderHW: net.HardwareAddr(b[8:14]).String(), targetHW: net.HardwareAddr(b[18:24]).String(),
				}
			}
		}
	}
}

// listen starts an echo server on all addresses of the host and returns its port.
func (n *node) listen() (port int) {
	n.t.Helper()
	n.inside(func() error {
		l, err := net.Listen("tcp", ":0")
		if err != nil {
			return err
		}
		n.t.Cleanup(func() { l.Close() })
		port = l.Addr().(*net.TCPAddr).Port
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				go func() {
					defer c.Close()
					var b [64]byte
					for {
						k, err := c.Read(b[:])
						if err != nil {
							return
						}
						if bytes.HasPrefix(b[:k], []byte("who")) {
							_, _ = c.Write([]byte(c.RemoteAddr().String()))
						} else {
							_, _ = c.Write(b[:k])
						}
					}
				}()
			}
		}()
		return nil
	})
	return port
}

// dial connects to an address from this host.
func (n *node) dial(address string, port int) net.Conn {
	n.t.Helper()
	var c net.Conn
	n.inside(func() (err error) {
		c, err = net.DialTimeout("tcp", net.JoinHostPort(address, fmt.Sprint(port)), patience)
		return err
	})
	n.t.Cleanup(func() { c.Close() })
	return c
}

// echo sends a string on a connection and returns the response.
func echo(t *testing.T, c net.Conn, say string) string {
	t.Helper()
	if err := c.SetDeadline(time.Now().Add(patience)); err != nil {
		t.Fatalf("set deadline: %v", err)
	}
	if _, err := c.Write([]byte(say)); err != nil {
		t.Fatalf("write: %v", err)
	}
	var b [64]byte
	k, err := c.Read(b[:])
	if err != nil {
		t.Fatalf("read: %v", err)
	}
	return string(b[:k])
}

// events calls f with every change of that address on the host until the test ends.
func (n *node) events(address string, f func(u netlink.AddrUpdate)) {
	n.t.Helper()
	id, err := netns.GetFromName(n.ns)
	if err != nil {
		n.t.Fatalf("open namespace %s: %v", n.ns, err)
	}
	defer id.Close()
	done, updates := make(chan struct{}), make(chan netlink.AddrUpdate)
	if err := netlink.AddrSubscribeAt(id, updates, done); err != nil {
		n.t.Fatalf("subscribe to addresses of %s: %v", n.ns, err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for u := range updates {
			if u.LinkAddress.IP.String() == address {
				f(u)
			}
		}
	}()
	n.t.Cleanup(func() {
		close(done)
		<-ended
	})
}

// patience is the timeout for waits in these tests. It is long enough for a busy machine.
const patience = time.Minute

// timeUntil measures how long it takes until ok returns true.
func timeUntil(t *testing.T, what string, ok func() bool) time.Duration {
	t.Helper()
	begin := time.Now()
	await.True(t, what, ok, await.Every(5*time.Millisecond))
	return time.Since(begin)
}

// never fails the test if bad returns true within d.
func never(t *testing.T, d time.Duration, what string, bad func() bool) {
	t.Helper()
	end := time.After(d)
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for {
		if bad() {
			t.Fatalf("within %s: %s", d, what)
		}
		select {
		case <-end:
			return
		case <-tick.C:
		}
	}
}
