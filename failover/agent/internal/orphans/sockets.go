package orphans

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// lostRetransmissions is the number of retransmissions that take about 25 s.
const lostRetransmissions = 7

// socket is the kernel's view of one connection to the server.
type socket struct {
	silence    time.Duration // time since the peer's last packet
	output     bool          // true if data is unsent or unacknowledged
	unanswered bool          // true if the peer has ignored several retransmissions or window probes
}

// sockets holds the connections to the server, by peer.
type sockets map[netip.AddrPort]socket

// readSockets returns the connections to the given port of the server to which process pid belongs (sock_diag(7)).
func readSockets(pid, port string) (sockets, error) {
	// All connections of a server in another network namespace would seem closed.
	own, errOwn := os.Readlink("/proc/thread-self/ns/net")
	its, errIts := os.Readlink("/proc/" + pid + "/ns/net")
	if err := errors.Join(errOwn, errIts); err != nil {
		return nil, fmt.Errorf("find the server's network namespace: %w", err)
	}
	if own != its {
		return nil, errors.New("the server runs in another network namespace")
	}
	all := make(sockets)
	// Each list is read twice, because the kernel can skip a socket while others are being closed.
	for _, family := range []uint8{syscall.AF_INET, syscall.AF_INET6, syscall.AF_INET, syscall.AF_INET6} {
		list, err := netlink.SocketDiagTCPInfo(family)
		if err != nil {
			return nil, fmt.Errorf("list TCP sockets: %w", err)
		}
		for _, s := range list {
			id, info := s.InetDiagMsg.ID, s.TCPInfo
			if info == nil || strconv.Itoa(int(id.SourcePort)) != port {
				continue
			}
			peer, _ := netip.AddrFromSlice(id.Destination)
			silence := min(info.Last_ack_recv, info.Last_data_recv)
			all[netip.AddrPortFrom(peer.Unmap(), id.DestinationPort)] = socket{
				silence: time.Duration(silence) * time.Millisecond, output: s.InetDiagMsg.WQueue > 0,
				unanswered: info.Probes > 1 || info.Retransmits >= lostRetransmissions && info.Last_data_sent < silence,
			}
		}
	}
	if len(all) == 0 {
		return nil, errors.New("list TCP sockets: the kernel does not show the server's listening socket")
	}
	return all, nil
}

// dead reports whether the kernel has closed the connection from peer, or cannot deliver its output. A connection without
// output is left to the keepalives, which may be the operator's.
func (all sockets) dead(peer netip.AddrPort) bool {
	s, open := all[peer]
	switch {
	case !open:
		return true
	case !s.output || s.silence < timing.Orphaned:
		return false
	case s.unanswered:
		return true
	}
	// The peer may be a slow reader, which the kernel probes only every two minutes. Its host then still runs health checks.
	for other, s := range all {
		if other.Addr() == peer.Addr() && s.silence < timing.Orphaned {
			return false
		}
	}
	return true
}
