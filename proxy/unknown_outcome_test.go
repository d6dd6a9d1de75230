package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// lossyLink is a TCP relay to a server that can temporarily drop all packets from pgproxy.
type lossyLink struct {
	t     *testing.T
	ended chan struct{} // receives a value when a connection has ended; capacity 1
	mu    sync.Mutex
	conns []*net.TCPConn
}

// relay copies bytes between from and the server at address until both sides have closed.
func (k *lossyLink) relay(from net.Conn, address string) {
	to, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	defer to.Close()
	k.mu.Lock()
	k.conns = append(k.conns, from.(*net.TCPConn))
	k.mu.Unlock()
	go func() {
		_, _ = io.Copy(to, from)
		closeWrite(to)
	}()
	_, _ = io.Copy(from, to)
	select {
	case k.ended <- struct{}{}:
	default:
	}
}

// cut makes the kernel drop all packets from pgproxy, without acknowledging them, until restore is called. It
// first waits until pgproxy has acknowledged all earlier data. Otherwise a retransmission would reveal that
// the session has ended.
func (k *lossyLink) cut() {
	await.Until(k.t, "the responses are acknowledged", func(context.Context) error {
		left := 0
		k.eachSocket(func(fd int) error {
			n, err := unix.IoctlGetInt(fd, unix.TIOCOUTQ)
			left += n
			return err
		})
		if left > 0 {
			return fmt.Errorf("%d bytes are not", left)
		}
		return nil
	})
	drop := unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}
	k.eachSocket(func(fd int) error {
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: 1, Filter: &drop})
	})
}

func (k *lossyLink) restore() {
	k.eachSocket(func(fd int) error {
		err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0)
		if errors.Is(err, unix.ENOENT) { // this socket was accepted after cut, so it has no filter
			return nil
		}
		return err
	})
}

func (k *lossyLink) eachSocket(do func(fd int) error) {
	k.t.Helper()
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, conn := range k.conns {
		raw, err := conn.SyscallConn()
		if err != nil {
			k.t.Fatal(err)
		}
		var failed error
		// Control fails only if the socket is closed
		if err := raw.Control(func(fd uintptr) { failed = do(int(fd)) }); err == nil && failed != nil {
			k.t.Fatal(failed)
		}
	}
}

// newLossy is like newLeased, but connects to the server through a lossyLink.
func newLossy(t *testing.T) (*leased, *lossyLink) {
	t.Helper()
	k := &lossyLink{t: t, ended: make(chan struct{}, 1)}
	l := newLeased(t, 0, func(cfg *Config, s *Server) {
		cfg.Listen.Drain = time.Millisecond
		if s == nil {
			return
		}
		address := s.cluster.State().Backend("h1").Address
		link := fake.NewServer(t, func(conn net.Conn) { k.relay(conn, address) })
		// Use a separate source address, on which no other process has used the port.
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}, Control: pool.KeepPort}
		s.cluster.Dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return d.DialContext(ctx, network, link.Address)
		}
	})
	return l, k
}

// sessionsEnd waits until the server has no client sessions left.
func (l *leased) sessionsEnd(k *lossyLink) {
	l.t.Helper()
	for late := time.After(testPatience); l.ask("h1", ofClients("true")) != "0"; {
		select {
		case <-k.ended:
		case <-late:
			l.t.Fatal("the server keeps a session that is over")
		}
	}
}

// TestUnknownWriteNeverRunsLater checks that a write that is stuck on a broken link is not delivered when the
// link recovers, if pgproxy has already reported its outcome as unknown. The server must also learn that the
// session has ended.
func TestUnknownWriteNeverRunsLater(t *testing.T) {
	for _, c := range []struct {
		name string
		end  func(l *leased)
		code string
	}{
		{"its address leaves", func(l *leased) { l.Leave(netip.MustParseAddr("127.0.0.1")) }, pgerrcode.TransactionResolutionUnknown},
		{"pgproxy stops", func(l *leased) { l.stop() }, pgerrcode.TransactionResolutionUnknown},
		{"the lease ends", func(l *leased) { l.lease(0) }, pgerrcode.TransactionResolutionUnknown},
		{"it is killed", func(l *leased) {
			if err := l.Kill(l.Sessions()[0].ID); err != nil {
				l.t.Error(err)
			}
		}, pgerrcode.AdminShutdown},
	} {
		t.Run(c.name, func(t *testing.T) {
			l, link := newLossy(t)
			conn := l.client()
			if _, err := conn.Exec(t.Context(), "INSERT INTO t VALUES (1)"); err != nil {
				t.Fatal(err)
			}
			link.cut()
			write := execLater(t, conn, "INSERT INTO t VALUES (2)")
			l.awaitActive()
			c.end(l)
			wantCode(t, <-write, c.code)
			link.restore()
			l.sessionsEnd(link)
			if got := l.ask("h1", "SELECT string_agg(n::text, ' ') FROM t"); got != "1" {
				t.Errorf("rows %s", got)
			}
		})
	}
}

// TestLastWriteOfAClientRuns checks that a write still runs if the client disconnects right after sending it,
// however the session then ends.
func TestLastWriteOfAClientRuns(t *testing.T) {
	l, link := newLossy(t)
	conn := hijack(t, l.client())
	send(t, conn, pgwire.AppendQuery(nil, "INSERT INTO t VALUES (1)"))
	wantMessage(t, conn, pgwire.CommandComplete)
	wantMessage(t, conn, pgwire.ReadyForQuery)
	link.cut()
	send(t, conn, pgwire.AppendQuery(nil, "INSERT INTO t VALUES (2)"))
	l.awaitActive()
	conn.Close()
	s := l.all()[0]
	await.Until(t, "the proxy notices that the client has gone", func(context.Context) error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.mu.stage < stageClientGone {
			return errors.New("it has not")
		}
		return nil
	})
	l.Leave(netip.MustParseAddr("127.0.0.1"))
	link.restore()
	l.sessionsEnd(link)
	if got := l.ask("h1", "SELECT string_agg(n::text, ' ' ORDER BY n) FROM t"); got != "1 2" {
		t.Errorf("rows %s", got)
	}
}

// awaitActive waits until a statement has been sent to a server.
func (l *leased) awaitActive() {
	l.t.Helper()
	await.Until(l.t, "a statement is sent", func(context.Context) error {
		if s := l.Sessions(); len(s) != 1 || s[0].State != "active" {
			return errors.New("none was")
		}
		return nil
	})
}
