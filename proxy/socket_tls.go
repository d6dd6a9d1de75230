package proxy

import (
	"bytes"
	"crypto/tls"
	"errors"
	"net"
	"sync"

	"github.com/pgproxy/pgproxy/proxy/netpoll"
)

// tlsTransport is what TLS is above: a connection that blocks, for the handshake, and then, where
// an event loop watches it, a socket that does not. crypto/tls keeps what it has read of a
// record when a read fails for now, but gives up after a write that fails or is short:
// what the socket does not take of a record waits here.
type tlsTransport struct {
	net.Conn
	sock    *socket // nil: Conn is used
	records *[]byte // gather what is written; nil: it is sent at once
	pending []byte  // of what was sent
}

// transportOf returns what is below a connection with TLS; nil: it has none.
func transportOf(conn net.Conn) *tlsTransport {
	if secured, ok := conn.(*tls.Conn); ok {
		return secured.NetConn().(*tlsTransport)
	}
	return nil
}

// Read reads what is there.
func (t *tlsTransport) Read(b []byte) (int, error) {
	if t.sock == nil {
		return t.Conn.Read(b)
	}
	return t.sock.conn.Read(b)
}

// Write takes all, but for an error.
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

// send writes what the socket takes; the rest waits.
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

// flush writes what waits, as far as the socket takes it.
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

// secure puts TLS above a socket, which nothing uses yet.
func (s *socket) secure(conn *tls.Conn, under *tlsTransport) {
	s.tls, s.transport = conn, under
	under.sock = s
}

// tryReadTLS is tryRead with TLS: all that has come, or as much as there is room for.
func (s *socket) tryReadTLS(b []byte) (n int, err error) {
	for n < len(b) && err == nil {
		var r int
		r, err = s.tls.Read(b[n:])
		n += r
	}
	if n == 0 {
		return 0, err
	}
	if !errors.Is(err, netpoll.ErrWouldBlock) { // the rest, or the error again, in the next turn
		s.conn.Again()
	}
	return n, nil
}

// maxRecord is what one record of TLS holds at most, in bytes.
const maxRecord = 16 << 10

// maxGathered is how much is encrypted for one system call at most, in bytes.
const maxTLSWrite = netpoll.BufferLen

// gathered are buffers for the records of so much.
var recordBuffers = sync.Pool{New: func() any {
	b := make([]byte, 0, maxTLSWrite+maxTLSWrite/maxRecord*100)
	return &b
}}

// tryWriteTLS is tryWrite with TLS: some of what it takes may still wait, see hasPendingWrite.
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

// writeTLS writes with one system call, where crypto/tls has one for each record.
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

// hasPendingWrite reports that bytes which tryWrite has taken wait for the socket to take more: tryWrite, of
// nothing too, goes on with them.
func (s *socket) hasPendingWrite() bool { return s.transport != nil && len(s.transport.pending) > 0 }

// quietTLS is Quiet with TLS. What has come may be of TLS itself, as a session ticket.
func (s *socket) quietTLS() bool {
	s.conn.Again()
	var b [1]byte
	n, err := s.tls.Read(b[:])
	return n == 0 && errors.Is(err, netpoll.ErrWouldBlock)
}

// partTLS tells the peer the end of TLS, and takes in its own.
func (s *socket) closeTLS() {
	_ = s.tls.CloseWrite() // a hint
	s.conn.Again()
	var b [1]byte
	_, _ = s.tls.Read(b[:])
}
