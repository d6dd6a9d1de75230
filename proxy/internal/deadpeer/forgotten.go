package deadpeer

import (
	"context"
	"iter"
	"log/slog"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/sleep"
)

// A firewall that has lost its state drops the packets of the open connections, and admits new ones. The pools would be
// full of such connections until their keepalive time. A brief silence looks the same at first, so each connection is
// tested: it is forgotten if it ignores lostPackets packets, for at least leastSilence, after a new connection has worked.
const (
	lostPackets  = 2
	leastSilence = 5 * time.Second
	// testInterval is the time between two inspections, and how long a packet gets for its response.
	testInterval = 500 * time.Millisecond
	// testTimeout leaves the connections whose retransmissions have become rare to their keepalive time.
	testTimeout = 30 * time.Second
)

// testKeepalive makes the kernel probe an idle connection at once.
var testKeepalive = keepaliveOptions{idle: 1, interval: 2}

// tested is the state of a connection at the start of its test.
type tested struct {
	info      *unix.TCPInfo
	keepalive keepaliveOptions
}

// EndForgotten ends the connections to peer that no longer work. Call it when a new connection to peer has just worked. It
// returns when every connection has responded or ended, or at once if another call is testing that peer.
func (w *Watch) EndForgotten(ctx context.Context, peer netip.AddrPort, others iter.Seq[Socket], log *slog.Logger) {
	if _, running := w.testing.LoadOrStore(peer, true); running {
		return
	}
	defer w.testing.Delete(peer)
	// A socket can move between event loops, so its local address identifies it.
	each := func(visit func(fd int, local string, info *unix.TCPInfo)) {
		for _, socket := range w.sockets(others) {
			_ = socket.Control(func(descriptor uintptr) { // a closed socket needs no attention
				fd := int(descriptor)
				if addressOf(unix.Getpeername(fd)) != textOf(peer) {
					return
				}
				if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
					visit(fd, addressOf(unix.Getsockname(fd)), info)
				}
			})
		}
	}
	began, pending, ended := time.Now(), make(map[string]tested), 0
	each(func(fd int, local string, info *unix.TCPInfo) {
		if _, seen := pending[local]; !seen && keepaliveTime(fd) > 0 {
			// The keepalive time of a connection with data in flight must stay, because sweep would end it by that time.
			if pending[local] = (tested{info, keepaliveOf(fd)}); info.Unacked == 0 {
				testKeepalive.set(fd)
			}
		}
	})
	// A socket that one inspection has missed may have been between two loops. After two, it has been closed.
	for misses := 0; len(pending) > 0 && misses < 2; {
		if !sleep.For(ctx, testInterval) {
			return
		}
		misses++
		each(func(fd int, local string, info *unix.TCPInfo) {
			before, isPending := pending[local]
			if !isPending {
				return
			}
			misses = 0
			passed := time.Since(began)
			ignores := lost(info) >= lost(before.info)+lostPackets && time.Duration(info.Last_data_sent)*time.Millisecond >= testInterval
			switch {
			case silence(info) < passed && acknowledges(before.info, info), passed >= testTimeout:
				before.keepalive.set(fd)
			case ignores && passed >= leastSilence:
				end(fd)
				ended++
			default:
				return
			}
			delete(pending, local)
		})
	}
	if ended > 0 {
		log.Warn("closed connections that no longer respond although new ones do; a firewall may have forgotten them", "peer", textOf(peer), "connections", ended)
	}
}

// acknowledges reports whether the peer has acknowledged data, or sent a packet without data, between two inspections. Its
// data proves nothing, because it repeats its last response if a firewall drops only the packets that go to it.
func acknowledges(before, now *unix.TCPInfo) bool {
	return now.Bytes_acked > before.Bytes_acked || now.Segs_in-now.Data_segs_in != before.Segs_in-before.Data_segs_in
}

// lost returns the number of retransmissions and probes since the peer's last response.
func lost(info *unix.TCPInfo) int { return int(info.Retransmits) + int(info.Probes) }
