package proxy

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/proxy/netpoll"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// socketOwner is the session or startingConn that receives a socket's events.
type socketOwner interface {
	// readable reads from k once, and reports whether more data may be available.
	readable(l *eventLoop, k *socket) (again bool)
	// writable continues a write that k did not accept completely.
	writable(k *socket)
}

// socket is a client or server connection that is registered with an event loop. Its owner reads and writes
// it without blocking. It also implements net.Conn for use while it has no owner, by one goroutine at a time,
// for example when the pool resets a connection or a session is closing.
type socket struct {
	conn netpoll.Conn
	// term ties a connection to the primary to this member's lease on that server. It is nil if the peer is a
	// client or a standby, and is set at most once.
	term atomic.Pointer[pool.PrimaryTerm]
	// tls is the TLS session, and transport connects it to conn. Both are nil without TLS.
	tls       *tls.Conn
	transport *tlsTransport
	// owner receives the socket's events. If it is nil, read events set readReady instead.
	owner atomic.Pointer[socketOwner]
	// unread holds bytes that were read but not yet consumed by the session core. The session's lock guards
	// it.
	unread []byte
	// held holds bytes from the primary that arrived while the term was suspended. Unlike unread, they have not passed
	// the check of the lease. suspended is true if a read or write has met a suspension, which no event will end.
	held      []byte
	suspended bool

	readReady notify.Signal // wakes a blocked Read when data arrives and the socket has no owner
	deadline  time.Time
}

var _ net.Conn = (*socket)(nil)

// newSocket moves conn from the Go runtime's poller to event loop l, by duplicating its descriptor and
// closing the original. The new socket has no owner. If conn uses TLS, its handshake must be complete, and
// the TLS session continues on the socket.
func newSocket(l *netpoll.Loop, conn net.Conn, t *pool.PrimaryTerm) (*socket, error) {
	secured, under := conn, transportOf(conn)
	if under != nil {
		conn = under.Conn
	}
	sc, ok := conn.(syscall.Conn)
	if !ok {
		return nil, errors.New("not a socket")
	}
	fd, err := netpoll.Dup(sc)
	if err != nil {
		return nil, err
	}
	k := &socket{readReady: notify.NewSignal()}
	if under != nil {
		k.secure(secured.(*tls.Conn), under)
	}
	if err := l.Add(&k.conn, fd, k); err != nil {
		return nil, err
	}
	if t != nil && !k.joinTerm(t) {
		_ = k.conn.Close()
		return nil, pool.ErrNoLease
	}
	_ = conn.Close()
	// Trigger a read, because crypto/tls may have buffered bytes that the socket will not signal again.
	if k.tls != nil {
		k.conn.Again()
		k.conn.Resume()
	}
	return k, nil
}

// joinTerm binds the socket to the primary's term t. From then on data passes only while the lease is valid,
// and the socket is closed when the term ends. It returns false if the term has already ended, and the socket
// is then unusable.
func (s *socket) joinTerm(t *pool.PrimaryTerm) bool {
	s.term.Store(t)
	return t.Enter(s)
}

// Readable notifies the socket's owner, or wakes a blocked Read if there is no owner.
func (s *socket) Readable(l *netpoll.Loop) (again bool) {
	if by := s.owner.Load(); by != nil {
		return (*by).readable(eventLoopOf(l), s)
	}
	s.readReady.Set()
	return false
}

// Writable notifies the socket's owner, if there is one.
func (s *socket) Writable(*netpoll.Loop) {
	if by := s.owner.Load(); by != nil {
		(*by).writable(s)
	}
}

// moveTo transfers the socket to event loop l. If that fails, the socket stays where it is.
func (s *socket) moveTo(l *eventLoop) error {
	err := s.conn.Move(l.Loop)
	s.conn.Resume()
	return err
}

// ServedBy reports whether worker is the *eventLoop with which the socket is registered.
func (s *socket) ServedBy(worker any) bool {
	l, ok := worker.(*eventLoop)
	return ok && s.conn.On(l.Loop)
}

// leaseValid reports whether the socket may send and receive data now. A connection to the primary may do so
// only while this member holds the lease. Other connections always may.
func (s *socket) leaseValid() bool { return s.term.Load().Valid() }

// tryRead reads the available bytes without blocking, or returns netpoll.ErrWouldBlock. Without the lease, it
// returns no data from the primary, including data that TLS buffered earlier; see readHeld.
func (s *socket) tryRead(b []byte) (n int, err error) {
	switch {
	case len(b) == 0:
		return 0, netpoll.ErrWouldBlock
	case len(s.held) > 0:
		return s.readHeld(b)
	case s.tls != nil:
		n, err = s.tryReadTLS(b)
	default:
		n, err = s.conn.Read(b)
	}
	if n > 0 && !s.leaseValid() {
		s.held = bytes.Clone(b[:n])
		return s.readHeld(b)
	}
	return n, err
}

// readHeld returns the held bytes if the lease has returned. It returns pool.ErrNoLease if the term is over, or if the
// server has closed the connection, because its client must learn at once that its locks are gone.
func (s *socket) readHeld(b []byte) (int, error) {
	switch status := s.term.Load().Status(); {
	case status == pool.TermValid:
		n := copy(b, s.held)
		if s.held = s.held[n:]; len(s.held) == 0 {
			s.held = nil
		}
		s.conn.Again()
		return n, nil
	case s.waits(status) && !s.conn.Ended():
		return 0, netpoll.ErrWouldBlock
	}
	return 0, pool.ErrNoLease
}

// waits reports whether the socket waits for a term with the given status, and sets s.suspended accordingly. Only an
// owner can resume a read or write.
func (s *socket) waits(status pool.TermStatus) bool {
	s.suspended = status == pool.TermSuspended && s.owner.Load() != nil
	return s.suspended
}

// tryWrite writes as much as the socket accepts without blocking.
func (s *socket) tryWrite(pieces [][]byte) (int, error) {
	if s.tls != nil {
		return s.tryWriteTLS(pieces)
	}
	return s.tryWriteRaw(pieces)
}

// tryWriteRaw writes directly to the socket, bypassing TLS. It writes nothing while the primary's term is
// suspended, and closes the socket if that term is over. If the socket stayed open and the lease were renewed, the session
// would wait forever for a response to data that was never sent.
func (s *socket) tryWriteRaw(pieces [][]byte) (int, error) {
	switch status := s.term.Load().Status(); {
	case status == pool.TermValid:
		return s.conn.Write(pieces)
	case s.waits(status):
		return 0, nil
	}
	_ = pool.Abandon(s)
	return 0, pool.ErrNoLease
}

// Read blocks until data arrives or the deadline passes.
func (s *socket) Read(b []byte) (int, error) {
	if len(s.unread) > 0 || len(b) == 0 {
		n := copy(b, s.unread)
		s.unread = s.unread[n:]
		return n, nil
	}
	for {
		if n, err := s.tryRead(b); !errors.Is(err, netpoll.ErrWouldBlock) {
			return n, err
		}
		if s.deadline.IsZero() {
			<-s.readReady
			continue
		}
		select {
		case <-s.readReady:
		case <-time.After(time.Until(s.deadline)):
			return 0, os.ErrDeadlineExceeded
		}
	}
}

// Write writes b without blocking, and returns io.ErrShortWrite if the socket does not accept all of it. That
// is sufficient because its callers write only small messages to connections with no output pending.
func (s *socket) Write(b []byte) (int, error) {
	n, err := s.tryWrite([][]byte{b})
	if err == nil && (n < len(b) || s.hasPendingWrite()) {
		err = io.ErrShortWrite
	}
	return n, err
}

// Close closes the connection. When it returns, no write is in progress.
func (s *socket) Close() error {
	err := s.conn.Close()
	if t := s.term.Load(); t != nil {
		t.Leave(s)
	}
	return err
}

// CloseWrite shuts down the sending side of the connection. Without the lease, it aborts a connection to the primary
// instead, so that the kernel cannot deliver the statement of a departed client after a silence.
func (s *socket) CloseWrite() error {
	if !s.leaseValid() {
		_ = pool.Abandon(s)
		return pool.ErrNoLease
	}
	if s.tls != nil {
		_ = s.tls.CloseWrite() // best effort; sends the TLS close_notify alert
	}
	return s.conn.CloseWrite()
}

// LocalAddr returns the local TCP address, or nil for a Unix socket.
func (s *socket) LocalAddr() net.Addr {
	if a := s.conn.LocalAddr(); a.IsValid() {
		return net.TCPAddrFromAddrPort(a)
	}
	return nil
}

// RemoteAddr returns the peer's TCP address, or nil for a Unix socket.
func (s *socket) RemoteAddr() net.Addr {
	if a := s.conn.RemoteAddr(); a.IsValid() {
		return net.TCPAddrFromAddrPort(a)
	}
	return nil
}

// SetDeadline sets the deadline for future reads. It does not affect a Read that is already blocked.
func (s *socket) SetDeadline(t time.Time) error {
	s.deadline = t
	return nil
}

// SetReadDeadline is the same as SetDeadline.
func (s *socket) SetReadDeadline(t time.Time) error { return s.SetDeadline(t) }

// SetWriteDeadline does nothing, because writes never block.
func (s *socket) SetWriteDeadline(time.Time) error { return nil }

// Quiet reports whether the connection is open and has no unread data.
func (s *socket) Quiet() bool {
	if s.tls != nil {
		return s.quietTLS()
	}
	return s.conn.Quiet()
}

// SyscallConn gives access to the file descriptor, for example to read TCP statistics.
func (s *socket) SyscallConn() (syscall.RawConn, error) { return rawSocket{&s.conn}, nil }

// rawSocket is a syscall.RawConn that supports only Control.
type rawSocket struct{ conn *netpoll.Conn }

// Control calls f with the socket's file descriptor.
func (r rawSocket) Control(f func(fd uintptr)) error { return r.conn.Control(f) }

// Read is not supported.
func (rawSocket) Read(func(uintptr) bool) error { return errors.ErrUnsupported }

// Write is not supported.
func (rawSocket) Write(func(uintptr) bool) error { return errors.ErrUnsupported }

// keepUnread saves a copy of b, the input that the session core has not consumed.
func (s *socket) keepUnread(b []byte) {
	if len(b) == 0 {
		s.unread = nil
		return
	}
	s.unread = append(s.unread[:0], b...)
}

// prefixConn is a net.Conn that first returns some bytes that were already read from the connection.
type prefixConn struct {
	net.Conn
	prefix *bytes.Reader
}

// newPrefixConn returns a connection that yields a copy of read, followed by the data from conn.
func newPrefixConn(conn net.Conn, read []byte) *prefixConn {
	return &prefixConn{Conn: conn, prefix: bytes.NewReader(bytes.Clone(read))}
}

// Read reads the prefix, then the connection.
func (c *prefixConn) Read(b []byte) (int, error) {
	if c.prefix.Len() > 0 {
		return c.prefix.Read(b)
	}
	return c.Conn.Read(b)
}

// CloseWrite shuts down the sending side of the underlying connection.
func (c *prefixConn) CloseWrite() error {
	closeWrite(c.Conn)
	return nil
}

// closeWrite shuts down the sending side of conn, if conn supports that.
func closeWrite(conn net.Conn) {
	if c, ok := conn.(interface{ CloseWrite() error }); ok {
		_ = c.CloseWrite()
	}
}
