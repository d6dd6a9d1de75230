// Package deadpeer ends the TCP connections whose peer has stopped responding while data is in flight. The kernel sends
// no keepalives then, and retransmits for about 15 minutes. TCP_USER_TIMEOUT would shorten that, but it also ends the
// connection of a live peer that does not read (tcp(7)). The package also ends the connections that a firewall has forgotten.
package deadpeer

import (
	"context"
	"iter"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/sleep"
)

// The sockets are inspected sweepsPerLimit times per keepalive time, within these limits for the interval.
const (
	sweepsPerLimit = 20
	minInterval    = 100 * time.Millisecond
	maxInterval    = 5 * time.Second
)

// Socket gives access to a file descriptor, like syscall.RawConn. Control fails once the socket is closed. A Socket must
// be comparable.
type Socket interface {
	Control(f func(fd uintptr)) error
}

// Watch inspects sockets periodically, so that reads and writes cost nothing extra. The zero value is ready to use, and
// is safe for concurrent use.
type Watch struct {
	testing sync.Map // has a key for each peer for which EndForgotten runs

	mu struct {
		sync.Mutex
		added []Socket
		open  int // length of added after the closed sockets were last removed
	}
}

// Add watches conn until it is closed. It does nothing unless conn is a TCP connection.
func (w *Watch) Add(conn net.Conn) {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return
	}
	socket, _ := tcp.SyscallConn() // fails only for a zero TCPConn
	w.mu.Lock()
	defer w.mu.Unlock()
	// Run cannot remove the closed sockets, because a witness connects to the servers without ever calling it.
	if w.mu.added = append(w.mu.added, socket); len(w.mu.added) > 2*w.mu.open {
		w.mu.added = slices.DeleteFunc(w.mu.added, func(s Socket) bool { return s.Control(func(uintptr) {}) != nil })
		w.mu.open = len(w.mu.added)
	}
}

// Run watches the added sockets and those in others until ctx is canceled. keepalive returns the keepalive time of new
// connections, which sets the pace. Each socket is judged by its own keepalive options.
func (w *Watch) Run(ctx context.Context, others iter.Seq[Socket], keepalive func() time.Duration, log *slog.Logger) {
	var suspects map[Socket]bool
	for sleep.For(ctx, min(max(keepalive()/sweepsPerLimit, minInterval), maxInterval)) {
		suspects = sweep(w.sockets(others), suspects, log)
	}
}

// sockets returns the added sockets and those in others.
func (w *Watch) sockets(others iter.Seq[Socket]) []Socket {
	w.mu.Lock()
	all := slices.Clone(w.mu.added)
	w.mu.Unlock()
	return slices.AppendSeq(all, others)
}

// fatalSilence returns the silence that a connection has reached in the last sweep before its keepalive time.
func fatalSilence(keepalive time.Duration) time.Duration {
	return keepalive - min(keepalive/sweepsPerLimit, maxInterval)
}

// sweep ends the connections of dead peers. It takes and returns the sockets that are waiting for a response, with true for
// those that it has ended. A peer counts as dead only in the second sweep, because its response may be on the way.
func sweep(all []Socket, before map[Socket]bool, log *slog.Logger) (suspects map[Socket]bool) {
	suspects = make(map[Socket]bool)
	for _, socket := range all {
		_ = socket.Control(func(descriptor uintptr) { // a closed socket needs no attention
			fd := int(descriptor)
			info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO) // fails for a Unix socket
			if err != nil || !unanswered(info) {
				return
			}
			ended, suspected := before[socket]
			if limit := keepaliveTime(fd); suspected && !ended && limit > 0 && silence(info) >= fatalSilence(limit) {
				log.Warn("closing a connection whose peer has stopped responding", "peer", addressOf(unix.Getpeername(fd)), "after", silence(info))
				end(fd)
				ended = true
			}
			suspects[socket] = ended
		})
	}
	return suspects
}
