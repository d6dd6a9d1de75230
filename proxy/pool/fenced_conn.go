package pool

import (
	"bytes"
	"errors"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"time"
)

// fencedConn is a TCP or Unix connection to the primary that works only while its term is valid, and blocks while the
// term is suspended. TLS is layered on top of it, so any data buffered in tls.Conn has passed the check of the lease.
type fencedConn struct {
	net.Conn
	PrimaryTerm *PrimaryTerm
	close       func() error // closes the connection once; concurrent callers wait for the first

	held                        []byte // bytes that were read during a suspension
	closed                      atomic.Bool
	readDeadline, writeDeadline atomic.Pointer[time.Time]
}

// fencedPoll is how often a suspended read or write checks the term, its deadline, and whether it was closed.
const fencedPoll = 20 * time.Millisecond

// awaitLease returns nil when the term is valid. If the term is over, it closes the connection. An error alone would not
// be enough: if the lease were renewed before the pool noticed the expiry, the connection would stay open and its reader
// would wait forever for a response.
func (c *fencedConn) awaitLease(deadline *atomic.Pointer[time.Time]) error {
	for ; ; time.Sleep(fencedPoll) {
		switch status, d := c.PrimaryTerm.Status(), deadline.Load(); {
		case status == TermValid:
			return nil
		case status == TermOver:
			_ = Abandon(c)
			return ErrNoLease
		case c.closed.Load():
			return net.ErrClosed
		case d != nil && !d.IsZero() && !time.Now().Before(*d):
			return os.ErrDeadlineExceeded
		}
	}
}

// Write sends b to the primary when the term is valid.
func (c *fencedConn) Write(b []byte) (int, error) {
	if err := c.awaitLease(&c.writeDeadline); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

// Read reads from the primary, and returns the data when the term is valid. If the term is over, it returns
// ErrNoLease, because there may be a new primary by now.
func (c *fencedConn) Read(b []byte) (int, error) {
	if len(c.held) == 0 {
		n, err := c.Conn.Read(b)
		if n == 0 || c.PrimaryTerm.Valid() {
			return n, err
		}
		c.held = bytes.Clone(b[:n])
	}
	if err := c.awaitLease(&c.readDeadline); err != nil {
		return 0, err
	}
	n := copy(b, c.held)
	c.held = c.held[n:]
	return n, nil
}

// SetDeadline implements net.Conn.
func (c *fencedConn) SetDeadline(t time.Time) error {
	c.readDeadline.Store(&t)
	c.writeDeadline.Store(&t)
	return c.Conn.SetDeadline(t)
}

// SetReadDeadline implements net.Conn.
func (c *fencedConn) SetReadDeadline(t time.Time) error {
	c.readDeadline.Store(&t)
	return c.Conn.SetReadDeadline(t)
}

// SetWriteDeadline implements net.Conn.
func (c *fencedConn) SetWriteDeadline(t time.Time) error {
	c.writeDeadline.Store(&t)
	return c.Conn.SetWriteDeadline(t)
}

// Close closes the connection. When it returns, no write is in progress.
func (c *fencedConn) Close() error { return c.close() }

// CloseWrite shuts down the writing side of the connection when the term is valid.
func (c *fencedConn) CloseWrite() error {
	if w, ok := c.Conn.(interface{ CloseWrite() error }); ok && c.awaitLease(&c.writeDeadline) == nil {
		return w.CloseWrite()
	}
	return ErrNoLease
}

// SyscallConn returns the raw connection, for a caller that takes over the socket.
func (c *fencedConn) SyscallConn() (syscall.RawConn, error) {
	sc, ok := c.Conn.(syscall.Conn)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	return sc.SyscallConn()
}
