package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cleantext"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/netpoll"
)

// watchedListener tells an acceptor what its event loop has seen.
type watchedListener struct {
	conn     netpoll.Conn
	acceptor *admission.Acceptor
}

// watchListener has an event loop watch a listener, which is closed.
func (s *Server) watchListener(from net.Listener, a *admission.Acceptor) (admission.Listener, error) {
	sc, ok := from.(syscall.Conn)
	if !ok {
		return nil, fmt.Errorf("hand a listener to an event loop: %w", errors.ErrUnsupported)
	}
	fd, err := netpoll.Dup(sc)
	if err != nil {
		return nil, fmt.Errorf("hand a listener to an event loop: %w", err)
	}
	_ = from.Close() // the runtime's poller would wake up for each connection, too
	w := &watchedListener{acceptor: a}
	if err := s.sessions.leastLoadedLoop().Add(&w.conn, fd, w); err != nil {
		return nil, err
	}
	return &w.conn, nil
}

// Readable accepts connections. Those of this loop are read in this turn: the kernel hands a TCP connection out with its first packet.
func (w *watchedListener) Readable(l *netpoll.Loop) (again bool) {
	return w.acceptor.Readable(func(watched admission.Conn) {
		if c := watched.(*startingConn); c.loop.Loop == l {
			c.conn.Again()
			l.AtEnd(&c.conn)
		}
	})
}

// Writable does nothing.
func (*watchedListener) Writable(*netpoll.Loop) {}

// startingConn is the socket of a client that is being authenticated.
type startingConn struct {
	*socket
	loop    *eventLoop
	startup *admission.Startup
	asOwner socketOwner // this one, as the socket knows it
}

// Watch has the loop watch the client, which the startup is told of.
func (c *startingConn) Watch(fd int, s *admission.Startup) error {
	c.startup, c.asOwner = s, c
	c.owner.Store(&c.asOwner)
	return c.loop.Add(&c.conn, fd, c.socket)
}

func (c *startingConn) readable(l *eventLoop, _ *socket) (again bool) {
	return c.startup.Readable(l.Buffer())
}

// writable does nothing: what is told to those who start is short.
func (*startingConn) writable(*socket) {}

// Take reads what is there.
func (c *startingConn) Take(b []byte) (int, error) { return c.tryRead(b) }

// Resume has the startup told again of what there is to read.
func (c *startingConn) Resume() { c.conn.Resume() }

// Control calls f with the descriptor.
func (c *startingConn) Control(f func(fd uintptr)) error { return c.conn.Control(f) }

// Post has the loop call f.
func (c *startingConn) Post(f func()) { c.loop.Post(taskFunc(f)) }

// taskFunc is a function as a task of an event loop.
type taskFunc func()

// Turn calls it.
func (f taskFunc) Turn(*netpoll.Loop) { f() }

// Secure makes it a TLS connection, by reads and writes that wait for the loop to tell of the
// socket. read is what has come already.
func (c *startingConn) Secure(ctx context.Context, config *tls.Config, read []byte, timeout time.Duration) (tls.ConnectionState, error) {
	k := c.socket
	k.readReady = notify.NewSignal()
	k.deadline = time.Now().Add(timeout)
	k.owner.Store(nil)
	first := newPrefixConn(k, read)
	under := &tlsTransport{Conn: first}
	secured := tls.Server(under, config)
	if err := secured.HandshakeContext(ctx); err != nil {
		return tls.ConnectionState{}, err
	}
	if first.prefix.Len() > 0 {
		return tls.ConnectionState{}, errors.New("not all was used")
	}
	under.Conn, k.deadline = k, time.Time{}
	k.secure(secured, under)
	k.conn.Again() // TLS may have read more than was asked of it
	k.owner.Store(&c.asOwner)
	return secured.ConnectionState(), nil
}

// takeOver makes an authenticated client one of the proxy, if there is room for it. ctx bounds its
// session, which serve begins.
func (s *Server) admitAuthenticated(ctx context.Context, a *admission.Client) (serve func(inLoop bool), err error) {
	conn := a.Conn.(*startingConn)
	k := conn.socket
	c := &client{ClientInfo: a.ClientInfo, conn: k, raw: k, sock: k, loop: conn.loop, application: a.AppName, sentAppName: a.SentAppName()}
	if c.sentAppName != c.AppName && s.connector.ServerMajor() >= 16 {
		c.AppName = cleantext.ApplicationName(c.sentAppName, true)
		c.application = c.AppName
	}
	if s.cfg.Load().Pool.AddHost {
		c.addHost()
	}
	if a.ReadOnly || s.cfg.Load().readAddress(c) != nil {
		c.makeReadOnly()
		c.byReadOnlyPort = a.ReadOnly
	}
	if err := s.admit(c); err != nil {
		return nil, err
	}
	k.keepUnread(a.Unread)
	s.conns.Add(1)
	return func(inLoop bool) { s.beginSession(ctx, c, inLoop) }, nil
}

// admit counts an authenticated client, which is told that it is in when its session
// begins.
func (s *Server) admit(c *client) error {
	if err := s.countClient(c); err != nil {
		return err
	}
	c.overridesAppName = s.sessions.statements != nil && c.namesApplication()
	if c.overridesAppName && c.SentAppName() != c.AppName { // the session compares it with the name that the server reports
		c.setAppName(c.AppName)
	}
	c.Unsent = pgwire.AppendAuthentication(c.Unsent, pgwire.AuthOK, nil)
	return nil
}

// countIn counts a client, or returns the error for the limit that it would exceed.
func (s *Server) countClient(c *client) error {
	if c.Console {
		return s.admitConsole()
	}
	if s.clients.Add(1) > int64(s.cfg.Load().Listen.MaxClients) {
		s.clients.Add(-1)
		return &pgError{Code: pgerrcode.TooManyConnections, Message: "pgproxy: sorry, too many clients already"}
	}
	if s.sockets() > int(s.clientSockets.Load()) {
		s.clients.Add(-1)
		return errFewDescriptors
	}
	if err := s.sessions.enter(c); err != nil {
		s.clients.Add(-1)
		return err
	}
	return nil
}

// beginSession begins the session of a client that was admitted, at once where that does not wait. inTurn: the caller is the
// client's event loop.
func (s *Server) beginSession(ctx context.Context, c *client, inLoop bool) {
	k := c.sock
	ownGoroutine := c.Replication != pgwire.ReplicationNone || c.Console // a goroutine serves it until its end
	if !ownGoroutine {
		if params := s.sessions.paramsIfReady(c); params != nil {
			s.sessions.startSessionNow(ctx, c, params, inLoop)
			return
		}
		k.readReady = notify.NewSignal()
	}
	k.owner.Store(nil)
	go func() {
		if ownGoroutine {
			if err := c.unwatch(s.cfg.Load().Listen.Keepalive); err != nil {
				s.closeClient(c, err)
				return
			}
		}
		s.serveClient(ctx, c)
	}()
}

// session begins the session of a client that was admitted, which calls ended at its end. A replication
// client, and one of PgBouncer's console, is served until its end. ctx bounds both.
func (s *Server) serveClient(ctx context.Context, c *client) {
	switch {
	case c.Console:
		s.closeClient(c, s.serveConsole(ctx, c))
	case c.Replication != pgwire.ReplicationNone:
		s.closeClient(c, s.serveReplication(ctx, c))
	case s.handle != nil:
		s.closeClient(c, s.handle(ctx, c))
	default:
		if err := s.sessions.startSession(ctx, c); err != nil {
			s.closeClient(c, err)
		}
	}
}

// closeClient closes a client that has no session, or none any more. err says why, if that is not the usual end.
func (s *Server) closeClient(c *client, err error) {
	if err != nil {
		s.log.Debug("session ended", "client", c.Addr(), "user", c.User, "database", c.Database, "error", err)
	}
	_ = c.conn.Close()
	s.sessionEnded(c)
}

// sessionEnded counts out a client whose session has ended.
func (s *Server) sessionEnded(c *client) {
	s.sessions.logins.loggedOut(c)
	s.uncountClient(c)
	s.conns.Done()
}

// countOut counts out a client that was admitted.
func (s *Server) uncountClient(c *client) {
	if c.Console {
		s.sessions.consoles.admitted.Add(-1)
		return
	}
	s.sessions.counts.leave(c.User, c.Database)
	s.clients.Add(-1)
}
