package proxy

import (
	"bytes"
	"crypto/tls"
	"errors"
	"net"
	"sync"

	"github.com/pgproxy/pgproxy/proxy/netpoll"
)

// tlsTransport is the net.Conn underneath a tls.Conn. It uses a blocking connection for the handshake, and a
// non-blocking socket after the connection has moved to an event loop. crypto/tls can resume after a read
// that would block, but a failed or short write is fatal to it. tlsTransport therefore buffers the bytes that
// the socket does not accept.
type tlsTransport struct {
	net.Conn
	sock    *socket // nil while the blocking Conn is used
	records *[]byte // if not nil, collects TLS records for one combined write
	pending []byte  // encrypted bytes that the socket has not accepted yet
}

// transportOf returns the tlsTransport underneath conn, or nil if conn does not use TLS.
func transportOf(conn net.Conn) *tlsTransport {
	if secured, ok := conn.(*tls.Conn); ok {
		return secured.NetConn().(*tlsTransport)
	}
	return nil
}

// Read reads from the socket without blocking, or from the blocking Conn if there is no socket.
func (t *tlsTransport) Read(b []byte) (int, error) {
	if t.sock == nil {
		return t.Conn.Read(b)
	}
	return t.sock.conn.Read(b)
}

// Write sends encrypted bytes. In an event loop it buffers whatever the socket does not accept, because
// crypto/tls cannot recover from a short write.
func (t *tlsTransport) Write(b []byte) (int, error) {
	if t.sock == nil {
		return t.Conn.Write(b)
	}
	if t.records != nil {
		*t.records = append(*t.records, b...)
		return len(b), nil
	}
	return len(b), t.send(b)
}

// send writes as much of b as the socket accepts, and appends the rest to t.pending.
func (t *tlsTransport) send(b []byte) error {
	n := 0
	if len(t.pending) == 0 {
		var err error
		if n, err = t.sock.tryWriteRaw([][]byte{b}); err != nil {
			return err
		}
	}
	t.pending = append(t.pending, b[n:]...)
	return nil
}

// flush writes as much of t.pending as the socket accepts.
func (t *tlsTransport) flush() error {
	if len(t.pending) == 0 {
		return nil
	}
	n, err := t.sock.tryWriteRaw([][]byte{t.pending})
	if t.pending = t.pending[n:]; len(t.pending) == 0 {
		t.pending = nil
	}
	return err
}

// secure attaches an established TLS session to the socket. The socket must not be in use.
func (s *socket) secure(conn *tls.Conn, under *tlsTransport) {
	s.tls, s.transport = conn, under
	under.sock = s
}

// tryReadTLS reads decrypted data without blocking, until no more is available or b is full.
func (s *socket) tryReadTLS(b []byte) (n int, err error) {
	for n < len(b) && err == nil {
		var r int
		r, err = s.tls.Read(b[n:])
		n += r
	}
	if n == 0 {
		return 0, err
	}
	if !errors.Is(err, netpoll.ErrWouldBlock) { // b is full or an error is pending, so read again in the next iteration
		s.conn.Again()
	}
	return n, nil
}

// maxRecord is the maximum payload of a TLS record, in bytes.
const maxRecord = 16 << 10

// maxTLSWrite is the maximum number of bytes that are encrypted for one system call.
const maxTLSWrite = netpoll.BufferLen

// recordBuffers holds buffers that fit the TLS records for maxTLSWrite bytes of payload.
var recordBuffers = sync.Pool{New: func() any {
	b := make([]byte, 0, maxTLSWrite+maxTLSWrite/maxRecord*100)
	return &b
}}

// tryWriteTLS encrypts and writes as much as the socket accepts without blocking. Some of the bytes that it
// reports as written may still be buffered; see hasPendingWrite.
func (s *socket) tryWriteTLS(pieces [][]byte) (n int, err error) {
	if err := s.transport.flush(); err != nil {
		return 0, err
	}
	if len(pieces) > 1 {
		pieces = [][]byte{bytes.Join(pieces, nil)}
	}
	for b := pieces[0]; len(b) > 0 && !s.hasPendingWrite(); {
		r, err := s.writeTLS(b[:min(len(b), maxTLSWrite)])
		n += r
		if err != nil {
			return n, err
		}
		b = b[r:]
	}
	return n, nil
}

// writeTLS encrypts b and sends it with one system call. crypto/tls alone would use one call per record.
func (s *socket) writeTLS(b []byte) (n int, err error) {
	if len(b) <= maxRecord {
		return s.tls.Write(b)
	}
	s.transport.records = recordBuffers.Get().(*[]byte)
	n, err = s.tls.Write(b)
	records := s.transport.records
	s.transport.records = nil
	if err == nil {
		err = s.transport.send(*records)
	}
	*records = (*records)[:0]
	recordBuffers.Put(records)
	return n, err
}

// hasPendingWrite reports whether encrypted bytes from an earlier tryWrite are still waiting for the socket.
// Any later tryWrite, even with no data, continues to send them.
func (s *socket) hasPendingWrite() bool { return s.transport != nil && len(s.transport.pending) > 0 }

// quietTLS reports whether a TLS connection is open and has no unread application data. It reads through
// crypto/tls, because pending bytes may be only a TLS message such as a session ticket.
func (s *socket) quietTLS() bool {
	s.conn.Again()
	var b [1]byte
	n, err := s.tls.Read(b[:])
	return n == 0 && errors.Is(err, netpoll.ErrWouldBlock)
}

// closeTLS sends the close_notify alert, and consumes the peer's alert if it has arrived.
func (s *socket) closeTLS() {
	_ = s.tls.CloseWrite() // best effort
	s.conn.Again()
	var b [1]byte
	_, _ = s.tls.Read(b[:])
}
