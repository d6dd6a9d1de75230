package deadpeer

import (
	"errors"
	"log/slog"
	"net"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

func TestEndForgotten(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	control := func(conn *net.TCPConn, do func(fd int)) {
		raw, err := conn.SyscallConn()
		must(err)
		must(raw.Control(func(fd uintptr) { do(int(fd)) }))
	}
	var servers [2]*net.TCPListener
	for i := range servers {
		l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		must(err)
		defer l.Close()
		servers[i] = l
	}
	usual := keepaliveOptions{idle: 30, interval: 10}
	cases := []struct {
		name             string
		server           int
		sends, deaf      bool
		repeats          bool // the server repeats a response, because it gets no acknowledgment
		recovers, isDead bool
		conn             *net.TCPConn
	}{
		{name: "idle"},
		{name: "idle and forgotten", deaf: true, isDead: true},
		{name: "sending and forgotten", sends: true, deaf: true, isDead: true},
		{name: "idle and forgotten in one direction", deaf: true, repeats: true, isDead: true},
		{name: "sending and forgotten in one direction", sends: true, deaf: true, repeats: true, isDead: true},
		{name: "sending during a brief silence", sends: true, deaf: true, recovers: true},
		{name: "to another server", server: 1, sends: true, deaf: true},
	}
	var w Watch
	for i := range cases {
		c := &cases[i]
		var err error
		c.conn, err = net.DialTCP("tcp", nil, servers[c.server].Addr().(*net.TCPAddr))
		must(err)
		defer c.conn.Close()
		control(c.conn, usual.set)
		w.Add(c.conn)
		peer, err := servers[c.server].AcceptTCP()
		must(err)
		defer peer.Close()
		dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
		if c.deaf {
			control(peer, func(fd int) { must(unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)) })
		}
		if c.recovers {
			raw, _ := peer.SyscallConn()
			defer time.AfterFunc(time.Second, func() {
				_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0) })
			}).Stop()
		}
		if c.repeats {
			_, err = peer.Write([]byte{0})
			must(err)
			_, err = c.conn.Read(make([]byte, 1))
			must(err)
		}
		if c.sends {
			_, err = c.conn.Write([]byte("query"))
			must(err)
		}
	}

	await.True(t, "the last connection has been silent for longer than the kernel's tick", func() (silent bool) {
		control(cases[len(cases)-1].conn, func(fd int) {
			info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
			silent = err == nil && silence(info) > 50*time.Millisecond
		})
		return silent
	})
	w.EndForgotten(t.Context(), servers[0].Addr().(*net.TCPAddr).AddrPort(), func(func(Socket) bool) {}, slog.New(slog.NewTextHandler(t.Output(), nil)))
	for _, c := range cases {
		must(c.conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond)))
		_, err := c.conn.Read(make([]byte, 1))
		if dead := !errors.Is(err, os.ErrDeadlineExceeded); dead != c.isDead {
			t.Errorf("%s: a read returns %v; the connection has ended: %v, want %v", c.name, err, dead, c.isDead)
		}
		control(c.conn, func(fd int) {
			if got := keepaliveOf(fd); !c.isDead && got != usual {
				t.Errorf("%s: the keepalive options are %+v, want %+v", c.name, got, usual)
			}
		})
	}
}
