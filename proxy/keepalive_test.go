package proxy

import (
	"context"
	"net"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/admission"
)

// keepaliveOf returns the keepalive settings of a socket.
func keepaliveOf(t *testing.T, fd int) (k admission.KeepaliveConfig) {
	t.Helper()
	option := func(level, name int) int {
		n, err := unix.GetsockoptInt(fd, level, name)
		if err != nil {
			t.Error(err)
		}
		return n
	}
	if option(unix.IPPROTO_TCP, unix.TCP_NODELAY) != 1 {
		t.Error("TCP_NODELAY is not set")
	}
	if option(unix.SOL_SOCKET, unix.SO_KEEPALIVE) == 0 {
		return k
	}
	k.Idle = time.Duration(option(unix.IPPROTO_TCP, unix.TCP_KEEPIDLE)) * time.Second
	k.Interval = time.Duration(option(unix.IPPROTO_TCP, unix.TCP_KEEPINTVL)) * time.Second
	k.Count = option(unix.IPPROTO_TCP, unix.TCP_KEEPCNT)
	return k
}

// TestKeepaliveOfClients checks that each connection gets the keepalive settings that are configured when it
// is accepted.
func TestKeepaliveOfClients(t *testing.T) {
	read := func(conn net.Conn) (k admission.KeepaliveConfig) {
		rc, err := conn.(syscall.Conn).SyscallConn()
		if err == nil {
			err = rc.Control(func(fd uintptr) { k = keepaliveOf(t, int(fd)) })
		}
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	seen := make(chan net.Conn)
	cfg := testConfig(t)
	s := serveTest(t, cfg, newFakeCluster(testState()), Deps{}, func(s *Server) {
		s.handle = func(_ context.Context, c *client) error {
			seen <- c.raw
			seen <- nil // blocks until the test has inspected the socket
			return c.send(pgwire.AppendReadyForQuery(nil, pgwire.TxIdle))
		}
	})
	first := cfg.Listen.Keepalive
	second := admission.KeepaliveConfig{Idle: 7 * time.Second, Interval: 3 * time.Second, Count: 5}
	for _, want := range []admission.KeepaliveConfig{first, first, second, second, {}, first} {
		changed := cfg
		changed.Listen.Keepalive = want
		if err := s.Reload(changed, ""); err != nil {
			t.Fatal(err)
		}
		conn := dialTest(t, s.Addr())
		send(t, conn, startupFor("user", "a"))
		if got := read(<-seen); got != want {
			t.Errorf("keepalive %+v, want %+v", got, want)
		}
		<-seen
		wantLoggedIn(t, conn)
	}
}
