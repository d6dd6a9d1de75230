package watchdog

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/network/halfopen"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// These are the ALPN names (RFC 7301) of the members' two protocols. The port also serves invite.Protocol.
const (
	protocolRaft = "pgproxy-raft"
	protocolCall = "pgproxy-call"
)

const (
	handshakeTimeout = 5 * time.Second
	maxHandshakes    = 400                 // concurrent TLS handshakes
	maxConnections   = maxHandshakes + 512 // handshakes plus established connections
)

// listener accepts connections on the members' port. After the TLS handshake, it passes each connection to
// Raft or to the HTTP server, depending on the negotiated protocol.
type listener struct {
	port net.Listener
	tls  *tls.Config
	log  *slog.Logger
	// authFailures counts TLS handshakes that failed although the peer speaks TLS, normally because it does
	// not have the shared secret.
	authFailures prometheus.Counter
	warnThrottle logthrottle.Throttle

	// serveGuest handles a connection that uses invite.Protocol, and so has no client certificate.
	serveGuest func(ctx context.Context, conn *tls.Conn, onAuthenticated func()) error
	// onMember receives the name of each member that completes a handshake.
	onMember func(name string)

	raft  *connQueue
	calls *connQueue
	wg    sync.WaitGroup

	open connSet // all connections, including those still in the handshake
}

// newListener returns a listener for port. The listener closes port when run returns.
func newListener(port net.Listener, id *identity.Identity, authFailures prometheus.Counter, log *slog.Logger) *listener {
	return &listener{
		// When too many handshakes are pending, drop connections that have sent nothing. Members start the
		// handshake at once, so idle connections cannot lock them out.
		port: halfopen.Listen(port, halfopen.Limits{Max: maxHandshakes}),
		tls:  portTLS(id), log: log, authFailures: authFailures, onMember: func(string) {},
		raft: newConnQueue(port.Addr()), calls: newConnQueue(port.Addr()),
	}
}

// portTLS returns the TLS configuration of the members' port. It requires a member's certificate, except from a
// client that offers only invite.Protocol.
func portTLS(id *identity.Identity) *tls.Config {
	config := id.ServerTLS(protocolRaft, protocolCall)
	forMember := config.GetConfigForClient
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if slices.Equal(hello.SupportedProtos, []string{invite.Protocol}) {
			return id.GuestTLS(invite.Protocol), nil
		}
		return forMember(hello)
	}
	return config
}

// run accepts connections until ctx ends. It then closes all of them, including those already passed to Raft
// or the HTTP server.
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
		case err != nil: // a temporary error, such as too many open files
			sleep.For(ctx, 50*time.Millisecond)
			continue
		}
		half := conn.(*halfopen.Conn)
		if conn = l.open.add(half); conn == nil {
			continue
		}
		l.wg.Go(func() { l.admit(ctx, conn, half.Admit) })
	}
}

// admit performs the TLS handshake and queues the connection for its protocol. It calls onAuthenticated if
// the peer has proved that it has the secret or a join token.
func (l *listener) admit(ctx context.Context, conn net.Conn, onAuthenticated func()) {
	deadline := time.Now().Add(handshakeTimeout)
	handshake, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	c := tls.Server(conn, l.tls)
	if err := c.HandshakeContext(handshake); err != nil {
		conn.Close()
		l.logHandshakeFailure(conn.RemoteAddr(), err)
		return
	}
	if c.ConnectionState().NegotiatedProtocol == invite.Protocol {
		defer conn.Close()
		err := c.SetDeadline(deadline)
		if err == nil {
			err = l.serveGuest(ctx, c, onAuthenticated)
		}
		if err != nil {
			l.logHandshakeFailure(conn.RemoteAddr(), err)
		}
		return
	}
	onAuthenticated()
	l.onMember(identity.Peer(c.ConnectionState()))
	given := false
	if c.ConnectionState().NegotiatedProtocol == protocolRaft {
		given = l.raft.push(handshake, c)
	} else {
		given = l.calls.push(handshake, memberConn{c})
	}
	if !given {
		conn.Close()
	}
}

// logHandshakeFailure logs a failed TLS handshake. Port scans and TCP health checks are logged at debug
// level. A peer that does speak TLS causes a warning, because it is either a member with the wrong secret or
// an intruder.
func (l *listener) logHandshakeFailure(from net.Addr, err error) {
	_, foreign := errors.AsType[tls.RecordHeaderError](err)
	_, timeout := errors.AsType[net.Error](err)
	if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" {
		// This net.Error is not a network failure but a TLS alert from a peer that has a different secret.
		timeout = false
	}
	if foreign || timeout || errors.Is(err, io.EOF) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		l.log.Debug("watchdog: connection refused", "from", from.String(), "err", err)
		return
	}
	l.authFailures.Inc()
	if n := l.warnThrottle.Count("unknown"); n > 0 {
		l.log.Warn("watchdog: refused a connection from a peer that does not have the members' secret", "from", from.String(), "times", n, "err", err)
	}
}

func (l *listener) close() {
	l.port.Close()
	l.raft.Close()
	l.calls.Close()
	l.open.close()
}

// connQueue is a net.Listener that returns connections that the listener has already accepted and
// authenticated.
type connQueue struct {
	addr net.Addr
	ch   chan net.Conn
	once sync.Once
	done chan struct{}
}

func newConnQueue(addr net.Addr) *connQueue {
	return &connQueue{addr: addr, ch: make(chan net.Conn), done: make(chan struct{})}
}

// push waits until Accept takes c. It returns false if the queue is closed or ctx ends first.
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
