package watchdog

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/halfopen"
	"github.com/pgproxy/pgproxy/internal/identity"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
)

// The protocols on the one port, told apart by TLS (RFC 7301).
const (
	protocolRaft = "pgproxy-raft"
	protocolCall = "pgproxy-call"
)

const (
	handshakeTimeout = 5 * time.Second
	maxHandshakes    = 1000                // under way at once
	maxConnections   = maxHandshakes + 512 // with those of members
)

// listener takes the connections of the one port. It lets in who completes a
// handshake, and hands the connection to the part that speaks its protocol.
type listener struct {
	port net.Listener
	tls  *tls.Config
	log  *slog.Logger
	// strangers counts who speaks TLS here and does not know the secret.
	authFailures prometheus.Counter
	warnThrottle logthrottle.Throttle

	raft  *connQueue
	calls *connQueue
	wg    sync.WaitGroup

	open connSet // of both protocols, and those that are in their handshake
}

// newListener serves port, which it closes in the end.
func newListener(port net.Listener, id *identity.Identity, authFailures prometheus.Counter, log *slog.Logger) *listener {
	return &listener{
		// Who only connects gives way to members, who begin the handshake at once.
		port: halfopen.Listen(port, halfopen.Limits{Max: maxHandshakes}),
		tls:  id.ServerTLS(protocolRaft, protocolCall), log: log, authFailures: authFailures,
		raft: newConnQueue(port.Addr()), calls: newConnQueue(port.Addr()),
	}
}

// run accepts until ctx ends; then all connections are closed, handed over or not.
func (l *listener) run(ctx context.Context) error {
	defer l.wg.Wait()
	defer l.close()
	defer context.AfterFunc(ctx, l.close)()
	for {
		conn, err := l.port.Accept()
		switch {
		case ctx.Err() != nil:
			if err == nil {
				conn.Close()
			}
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("accept: %w", err)
		case err != nil: // too many files are open, or the like: it passes
			select {
			case <-time.After(50 * time.Millisecond):
			case <-ctx.Done():
			}
			continue
		}
		half := conn.(*halfopen.Conn)
		if conn = l.open.add(half); conn == nil {
			continue
		}
		l.wg.Go(func() { l.admit(ctx, conn, half.Admit) })
	}
}

// admit completes the handshake and hands conn over. known is called when it is a member's.
func (l *listener) admit(ctx context.Context, conn net.Conn, onAuthenticated func()) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	c := tls.Server(conn, l.tls)
	if err := c.HandshakeContext(ctx); err != nil {
		conn.Close()
		l.logHandshakeFailure(conn.RemoteAddr(), err)
		return
	}
	onAuthenticated()
	given := false
	if c.ConnectionState().NegotiatedProtocol == protocolRaft {
		given = l.raft.push(ctx, c)
	} else {
		given = l.calls.push(ctx, memberConn{c})
	}
	if !given {
		conn.Close()
	}
}

// refused logs why a connection is not a member's. Port scans and health checks are not worth a warning, but who
// speaks TLS is a member with another secret, or somebody who tries to be one.
func (l *listener) logHandshakeFailure(from net.Addr, err error) {
	_, foreign := errors.AsType[tls.RecordHeaderError](err)
	_, timeout := errors.AsType[net.Error](err)
	if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" {
		timeout = false // the other side does not know our secret
	}
	if foreign || timeout || errors.Is(err, io.EOF) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		l.log.Debug("watchdog: connection refused", "from", from.String(), "err", err)
		return
	}
	l.authFailures.Inc()
	if n := l.warnThrottle.Count("unknown"); n > 0 {
		l.log.Warn("watchdog: refused a connection that does not know the members' secret", "from", from.String(), "times", n, "err", err)
	}
}

func (l *listener) close() {
	l.port.Close()
	l.raft.Close()
	l.calls.Close()
	l.open.close()
}

// handedOver is a net.Listener for connections that have been accepted already.
type connQueue struct {
	addr net.Addr
	ch   chan net.Conn
	once sync.Once
	done chan struct{}
}

func newConnQueue(addr net.Addr) *connQueue {
	return &connQueue{addr: addr, ch: make(chan net.Conn), done: make(chan struct{})}
}

// handOver hands c to the next Accept.
func (a *connQueue) push(ctx context.Context, c net.Conn) bool {
	select {
	case a.ch <- c:
		return true
	case <-a.done:
	case <-ctx.Done():
	}
	return false
}

// Accept implements net.Listener.
func (a *connQueue) Accept() (net.Conn, error) {
	select {
	case c := <-a.ch:
		return c, nil
	case <-a.done:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (a *connQueue) Close() error {
	a.once.Do(func() { close(a.done) })
	return nil
}

// Addr implements net.Listener.
func (a *connQueue) Addr() net.Addr { return a.addr }
