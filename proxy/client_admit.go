package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/netpoll"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// watchedListener forwards the events of a listening socket from an event loop to an admission.Acceptor.
type watchedListener struct {
	conn     netpoll.Conn
	acceptor *admission.Acceptor
}

// watchListener registers a duplicate of the listener's descriptor with the first event loop, which is always in
// use, and closes the original listener.
func (s *Server) watchListener(from net.Listener, a *admission.Acceptor) (admission.Listener, error) {
	sc, ok := from.(syscall.Conn)
	if !ok {
		return nil, fmt.Errorf("hand a listener to an event loop: %w", errors.ErrUnsupported)
	}
	fd, err := netpoll.Dup(sc)
	if err != nil {
		return nil, fmt.Errorf("hand a listener to an event loop: %w", err)
	}
	_ = from.Close() // otherwise the Go runtime's poller would also wake up for each connection
	w := &watchedListener{acceptor: a}
	if err := s.loops[0].Add(&w.conn, fd, w); err != nil {
		return nil, err
	}
	return &w.conn, nil
}

// Readable accepts pending connections. If a new connection is assigned to this event loop, the loop reads it
// in the same iteration, because with TCP_DEFER_ACCEPT its first packet has normally arrived already.
func (w *watchedListener) Readable(l *netpoll.Loop) (again bool) {
	return w.acceptor.Readable(func(watched admission.Conn) {
		if c := watched.(*startingConn); c.loop.Loop == l {
			c.conn.Again()
			l.AtEnd(&c.conn)
		}
	})
}

// Writable implements netpoll.Handler. A listener is never written to.
func (*watchedListener) Writable(*netpoll.Loop) {}

// startingConn is the socket of a client that is being authenticated.
type startingConn struct {
	*socket
	loop       *eventLoop
	startup    *admission.Startup
	handshakes *cpulimit.Limiter
	// asOwner holds this startingConn as an interface value. socket.owner is an atomic pointer, so it needs
	// such a variable to point to.
	asOwner socketOwner
}

// Watch registers fd with the event loop and directs its read events to s.
func (c *startingConn) Watch(fd int, s *admission.Startup) error {
	c.startup, c.asOwner = s, c
	c.owner.Store(&c.asOwner)
	return c.loop.Add(&c.conn, fd, c.socket)
}

func (c *startingConn) readable(l *eventLoop, _ *socket) (again bool) {
	return c.startup.Readable(l.Buffer())
}

// writable does nothing, because messages sent during startup are short enough for the socket buffer.
func (*startingConn) writable(*socket) {}

// Take reads the available bytes without blocking.
func (c *startingConn) Take(b []byte) (int, error) { return c.tryRead(b) }

// Resume makes the event loop deliver another read event if the socket has unread input.
func (c *startingConn) Resume() { c.conn.Resume() }

// Control calls f with the socket's file descriptor.
func (c *startingConn) Control(f func(fd uintptr)) error { return c.conn.Control(f) }

// Post schedules f to run on the connection's event loop.
func (c *startingConn) Post(f func()) { c.loop.Post(taskFunc(f)) }

// taskFunc adapts a function to netpoll.Task.
type taskFunc func()

// Turn calls f.
func (f taskFunc) Turn(*netpoll.Loop) { f() }

// Secure performs the server side of a TLS handshake and switches the socket to TLS. It blocks while it waits
// for the client's messages and for CPU time. read holds the handshake bytes that were already read from the socket.
func (c *startingConn) Secure(ctx context.Context, config *tls.Config, read []byte, timeout time.Duration) (tls.ConnectionState, error) {
	k := c.socket
	k.readReady = notify.NewSignal()
	k.deadline = time.Now().Add(timeout)
	k.owner.Store(nil)
	first := newPrefixConn(k, read)
	limited := c.handshakes.Below(first)
	under := &tlsTransport{Conn: limited}
	secured := tls.Server(under, config)
	if err := limited.Accept(ctx, secured); err != nil {
		return tls.ConnectionState{}, err
	}
	if first.prefix.Len() > 0 {
		return tls.ConnectionState{}, errors.New("unexpected data after the TLS handshake")
	}
	under.Conn, k.deadline = k, time.Time{}
	k.secure(secured, under)
	k.conn.Again() // crypto/tls may have buffered bytes that follow the handshake
	k.owner.Store(&c.asOwner)
	return secured.ConnectionState(), nil
}

// admitAuthenticated takes over an authenticated client from package admission. It returns an error if a
// limit on clients is reached. Otherwise the caller must call serve to start the session. Canceling ctx ends
// the session of a console client. Other sessions end with their cluster.
func (s *Server) admitAuthenticated(ctx context.Context, a *admission.Client) (serve func(inLoop bool), err error) {
	conn := a.Conn.(*startingConn)
	k := conn.socket
	c := &client{ClientInfo: a.ClientInfo, conn: k, raw: k, sock: k, application: a.AppName, sentAppName: a.SentAppName()}
	c.loop.Store(conn.loop)
	g := a.Route.(*gate)
	u := g.upstream
	if g.period != s.loginPeriod.Load() {
		return nil, errRulesChanged
	}
	if g.route == nil && !c.Console {
		return nil, noRoute(g.requested)
	}
	if !c.Console {
		var same bool
		if g.route, same = s.routes.Load().follow(g.route, g.requested); !same {
			return nil, errRulesChanged // the client has authenticated for another destination
		}
	}
	c.upstream, c.requested = u, g.requested
	c.route.Store(g.route)
	if c.sentAppName != c.AppName && u.cluster.Connector.ServerMajor() >= 16 {
		c.AppName = cleantext.ApplicationName(c.sentAppName, true)
		c.application = c.AppName
	}
	if u.cfg.Load().Pool.AddHost {
		c.addHost()
	}
	if a.ReadOnly || c.currentRoute().ReadOnly || s.cfg.Load().readAddress(c) != nil {
		c.makeReadOnly()
		c.byReadOnlyPort = a.ReadOnly
	}
	if s.turnsAway(c) {
		return nil, errSiteCutLogin
	}
	if err := s.admit(c); err != nil {
		return nil, err
	}
	k.keepUnread(a.Unread)
	s.conns.Add(1)
	if !c.Console {
		ctx = u.serving
	}
	return func(inLoop bool) { s.beginSession(ctx, c, inLoop) }, nil
}

// admit counts an authenticated client against the limits and queues its AuthenticationOk, which is sent when
// the session begins.
func (s *Server) admit(c *client) error {
	if err := s.countClient(c); err != nil {
		return err
	}
	cfg := c.upstream.poolFor(c.currentRoute())
	c.transactionMode = cfg.Mode == pool.Transaction
	c.startsDetached = c.transactionMode || cfg.Bounded
	c.overridesAppName = c.transactionMode && c.namesApplication()
	// Use the sanitized application_name, because the session compares its name with the one that the server
	// reports, and the server sanitizes it too.
	if c.overridesAppName && c.SentAppName() != c.AppName {
		c.setAppName(c.AppName)
	}
	c.Unsent = pgwire.AppendAuthentication(c.Unsent, pgwire.AuthOK, nil)
	return nil
}

// countClient adds c to the client counts. If that would exceed a limit, it counts nothing and returns the
// error for the client.
func (s *Server) countClient(c *client) error {
	if c.Console {
		return s.admitConsole()
	}
	if !s.hasRoomFor(c.upstream, s.clients.Add(1)) {
		s.clients.Add(-1)
		return errTooManyClients
	}
	if s.sockets() > int(s.clientSockets.Load()) {
		s.clients.Add(-1)
		return errFewDescriptors
	}
	if err := c.upstream.enter(c); err != nil {
		s.clients.Add(-1)
		return err
	}
	return nil
}

// beginSession starts the session of an admitted client. It does so inline if nothing has to be waited for,
// and otherwise in a new goroutine. inLoop is true if the caller is the client's event loop.
func (s *Server) beginSession(ctx context.Context, c *client, inLoop bool) {
	k := c.sock
	// Replication clients and clients of the PgBouncer console leave the event loop. Each is served by its
	// own goroutine until it disconnects.
	ownGoroutine := c.Replication != pgwire.ReplicationNone || c.Console
	if !ownGoroutine {
		if params := c.upstream.paramsIfReady(c); params != nil {
			c.upstream.startSessionNow(ctx, c, params, inLoop)
			return
		}
		k.readReady = notify.NewSignal()
	}
	k.owner.Store(nil)
	go func() {
		growStack(0)
		if ownGoroutine {
			if err := c.unwatch(s.cfg.Load().Listen.Keepalive); err != nil {
				s.closeClient(c, err)
				return
			}
			s.deadPeers.Add(c.raw)
		}
		s.serveClient(ctx, c)
	}()
}

// growStack gives a new goroutine the stack that the start of a session needs. Otherwise the runtime doubles the stack
// three times and adjusts all its frames each time, which takes a fifth of the instructions of a login.
//
//go:noinline
func growStack(i int) byte {
	var frame [10 << 10]byte
	frame[i]++ // the variable index keeps the compiler from removing the array
	return frame[0]
}

// serveClient starts the session of an admitted client and may block. For an ordinary client it returns when
// the session has begun. It serves replication clients and clients of the PgBouncer console until they
// disconnect. Canceling ctx ends the session.
func (s *Server) serveClient(ctx context.Context, c *client) {
	switch {
	case c.Console:
		s.closeClient(c, s.serveConsole(ctx, c))
	case c.Replication != pgwire.ReplicationNone:
		s.closeClient(c, c.upstream.serveReplication(ctx, c))
	case s.handle != nil:
		s.closeClient(c, s.handle(ctx, c))
	default:
		if err := c.upstream.startSession(ctx, c); err != nil {
			s.closeClient(c, err)
		}
	}
}

// closeClient closes the connection of a client that has no running clientSession. err is the reason, or nil
// for a normal disconnect.
func (s *Server) closeClient(c *client, err error) {
	if err != nil {
		c.upstream.log.Debug("session ended", "client", c.Addr(), "user", c.User, "database", c.Database, "error", err)
	}
	_ = c.conn.Close()
	s.sessionEnded(c)
}

// sessionEnded logs the client's departure and removes it from the client counts.
func (s *Server) sessionEnded(c *client) {
	s.logins.loggedOut(c)
	s.uncountClient(c)
	s.conns.Done()
}

// uncountClient undoes countClient.
func (s *Server) uncountClient(c *client) {
	if c.Console {
		s.consoles.admitted.Add(-1)
		return
	}
	c.upstream.leave(c)
	s.clients.Add(-1)
}
