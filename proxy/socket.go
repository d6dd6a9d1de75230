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

// socketOwner is who has a socket, a session or a startup, and is told of what happens there.
type socketOwner interface {
	// readable reads once, and reports whether there may be more.
	readable(l *eventLoop, k *socket) (again bool)
	// writable goes on with what the socket did not take.
	writable(k *socket)
}

// socket is a client's or a server's connection that an event loop watches. Its owner reads and
// writes it without blocking. As a net.Conn it is for
// whoever else has it, one goroutine at a time: the pool that cleans a connection, the end of a
// session.
type socket struct {
	conn netpoll.Conn
	// term is set if the peer is the primary, and nil otherwise. It is set at most once.
	term atomic.Pointer[pool.PrimaryTerm]
	// tls is above the socket, and under is between the two; nil: there is no TLS.
	tls       *tls.Conn
	transport *tlsTransport
	// owner is told of what comes; nil: who reads is.
	owner atomic.Pointer[socketOwner]
	// rest is what was read and the core has not taken. Of the session's lock.
	unread []byte

	readReady notify.Signal // there is something to read, and no owner
	deadline  time.Time
}

var _ net.Conn = (*socket)(nil)

// newSocket has a loop watch what is a socket of the runtime's poller, which is closed.
// It has no owner yet. TLS above it stays; its handshake is done.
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
	if k.tls != nil { // it may have read more than was asked of it
		k.conn.Again()
		k.conn.Resume()
	}
	return k, nil
}

// enter makes the socket a connection of the term: from now on bytes pass only under the lease, and the socket is closed
// when the term ends. It returns false if the term has ended already, and the socket is then unusable.
func (s *socket) joinTerm(t *pool.PrimaryTerm) bool {
	s.term.Store(t)
	return t.Enter(s)
}

// Readable tells the owner, or the one who reads.
func (s *socket) Readable(l *netpoll.Loop) (again bool) {
	if by := s.owner.Load(); by != nil {
		return (*by).readable(eventLoopOf(l), s)
	}
	s.readReady.Set()
	return false
}

// Writable tells the owner.
func (s *socket) Writable(*netpoll.Loop) {
	if by := s.owner.Load(); by != nil {
		(*by).writable(s)
	}
}

// ServedBy reports that it is that *eventLoop which watches the connection.
func (s *socket) ServedBy(worker any) bool {
	l, ok := worker.(*eventLoop)
	return ok && s.conn.On(l.Loop)
}

// leased reports that bytes may pass now: the peer is no primary, or the lease is held.
func (s *socket) leaseValid() bool {
	t := s.term.Load()
	return t == nil || t.Valid()
}

// tryRead reads what is there without blocking, or returns netpoll.ErrWouldBlock. What a primary has
// sent is dropped while the lease is not held, also what TLS had received before.
func (s *socket) tryRead(b []byte) (n int, err error) {
	switch {
	case len(b) == 0:
		return 0, netpoll.ErrWouldBlock
	case s.tls != nil:
		n, err = s.tryReadTLS(b)
	default:
		n, err = s.conn.Read(b)
	}
	if n > 0 && !s.leaseValid() {
		return 0, pool.ErrNoLease
	}
	return n, err
}

// tryWrite writes what the socket takes.
func (s *socket) tryWrite(pieces [][]byte) (int, error) {
	if s.tls != nil {
		return s.tryWriteTLS(pieces)
	}
	return s.tryWriteRaw(pieces)
}

// tryWriteRaw writes to the socket, to a primary only while the lease is held. Else it is closed:
// the lease may be there again before anybody looks, and no answer would ever come.
func (s *socket) tryWriteRaw(pieces [][]byte) (int, error) {
	if !s.leaseValid() {
		_ = pool.Abandon(s)
		return 0, pool.ErrNoLease
	}
	return s.conn.Write(pieces)
}

// Read waits for what comes.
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

// Write does not wait: what is written so is small, and the peer of a connection that is
// not in use has taken what was written before.
func (s *socket) Write(b []byte) (int, error) {
	n, err := s.tryWrite([][]byte{b})
	if err == nil && (n < len(b) || s.hasPendingWrite()) {
		err = io.ErrShortWrite
	}
	return n, err
}

// Close closes the connection. When it returns no write is under way.
func (s *socket) Close() error {
	err := s.conn.Close()
	if t := s.term.Load(); t != nil {
		t.Leave(s)
	}
	return err
}

// CloseWrite ends the stream to the peer.
func (s *socket) CloseWrite() error {
	if s.tls != nil {
		_ = s.tls.CloseWrite() // a hint
	}
	return s.conn.CloseWrite()
}

// LocalAddr returns the address on this side; nil for a Unix socket.
func (s *socket) LocalAddr() net.Addr {
	if a := s.conn.LocalAddr(); a.IsValid() {
		return net.TCPAddrFromAddrPort(a)
	}
	return nil
}

// RemoteAddr returns the address of the peer; nil for a Unix socket.
func (s *socket) RemoteAddr() net.Addr {
	if a := s.conn.RemoteAddr(); a.IsValid() {
		return net.TCPAddrFromAddrPort(a)
	}
	return nil
}

// SetDeadline bounds the reads that begin later.
func (s *socket) SetDeadline(t time.Time) error {
	s.deadline = t
	return nil
}

// SetReadDeadline bounds the reads that begin later.
func (s *socket) SetReadDeadline(t time.Time) error { return s.SetDeadline(t) }

// SetWriteDeadline does nothing: writes do not wait.
func (s *socket) SetWriteDeadline(time.Time) error { return nil }

// Quiet reports that the connection is open and nothing has come.
func (s *socket) Quiet() bool {
	if s.tls != nil {
		return s.quietTLS()
	}
	return s.conn.Quiet()
}

// SyscallConn is for the kernel's counters.
func (s *socket) SyscallConn() (syscall.RawConn, error) { return rawSocket{&s.conn}, nil }

// rawSocket gives the descriptor to who looks at it.
type rawSocket struct{ conn *netpoll.Conn }

// Control calls f with the descriptor.
func (r rawSocket) Control(f func(fd uintptr)) error { return r.conn.Control(f) }

// Read is not supported.
func (rawSocket) Read(func(uintptr) bool) error { return errors.ErrUnsupported }

// Write is not supported.
func (rawSocket) Write(func(uintptr) bool) error { return errors.ErrUnsupported }

// keepUnread keeps what the session's core has not taken.
func (s *socket) keepUnread(b []byte) {
	if len(b) == 0 {
		s.unread = nil
		return
	}
	s.unread = append(s.unread[:0], b...)
}

// prefixConn gives out bytes that were read from a connection before the rest.
type prefixConn struct {
	net.Conn
	prefix *bytes.Reader
}

// newPrefixConn copies what was read of conn.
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

// CloseWrite ends the stream to the peer.
func (c *prefixConn) CloseWrite() error {
	closeWrite(c.Conn)
	return nil
}

// closeWrite ends the stream to a peer and leaves the other direction open.
func closeWrite(conn net.Conn) {
	if c, ok := conn.(interface{ CloseWrite() error }); ok {
		_ = c.CloseWrite()
	}
}
