package cpulimit

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"net"
	"syscall"
)

// Conn is the connection underneath a tls.Conn whose handshake computes only while it holds a slot. It holds none while
// it reads or writes, so a slow or silent peer delays no other handshake. After the handshake it only forwards calls.
type Conn struct {
	net.Conn
	limiter *Limiter
	ctx     context.Context // nil outside the handshake
	begun   bool            // true once the handshake has had a slot
	holds   bool
	records recordEnds
}

// Below returns the connection to pass to tls.Server or tls.Client. With a nil Limiter, the handshake is not limited.
func (l *Limiter) Below(conn net.Conn) *Conn { return &Conn{Conn: conn, limiter: l} }

// Accept performs the server's handshake of secured, which must use c.
func (c *Conn) Accept(ctx context.Context, secured *tls.Conn) error {
	return c.handshake(ctx, secured, false)
}

// Connect performs the client's handshake of secured, which must use c. It ignores the client in ctx, whose
// CancelRequest must be forwarded even after it has closed its connection.
func (c *Conn) Connect(ctx context.Context, secured *tls.Conn) error {
	return c.handshake(WithClient(ctx, nil), secured, true)
}

func (c *Conn) handshake(ctx context.Context, secured *tls.Conn, computesFirst bool) error {
	if c.limiter == nil {
		return secured.HandshakeContext(ctx)
	}
	c.ctx = ctx
	defer func() { c.release(); c.ctx = nil }()
	if computesFirst {
		if err := c.acquire(); err != nil {
			return err
		}
	}
	return secured.HandshakeContext(ctx)
}

func (c *Conn) acquire() (err error) {
	switch {
	case c.begun:
		// A client may send its last handshake message and a CancelRequest, and then close.
		err = Wait(WithClient(c.ctx, nil), c.limiter.slots)
	case hasLeft(c.ctx):
		err = ErrLeft
	default:
		err = c.limiter.Acquire(c.ctx)
	}
	c.begun, c.holds = true, err == nil
	return err
}

func (c *Conn) release() {
	if c.holds {
		c.holds = false
		c.limiter.Release()
	}
}

// Read implements net.Conn. It waits for a slot if the data completes a record, because only then does crypto/tls compute.
func (c *Conn) Read(b []byte) (int, error) {
	if c.ctx == nil {
		return c.Conn.Read(b)
	}
	c.release()
	n, err := c.Conn.Read(b)
	if c.records.scan(b[:n]) {
		if err := c.acquire(); err != nil {
			return 0, err
		}
	}
	return n, err
}

// Write implements net.Conn.
func (c *Conn) Write(b []byte) (int, error) {
	if !c.holds {
		return c.Conn.Write(b)
	}
	c.release()
	n, err := c.Conn.Write(b)
	if err == nil {
		err = c.acquire() // crypto/tls may have further records in its buffer
	}
	return n, err
}

// SyscallConn implements syscall.Conn if the underlying connection does.
func (c *Conn) SyscallConn() (syscall.RawConn, error) {
	if socket, ok := c.Conn.(syscall.Conn); ok {
		return socket.SyscallConn()
	}
	return nil, errors.ErrUnsupported
}

// recordEnds finds the ends of the TLS records in a stream (RFC 8446, 5.1).
type recordEnds struct {
	header [5]byte
	filled int // bytes of header that have arrived
	body   int // bytes of the body that have arrived
}

// scan consumes the next bytes of the stream, and reports whether a record ends in them.
func (r *recordEnds) scan(b []byte) (ended bool) {
	for len(b) > 0 {
		n := copy(r.header[r.filled:], b)
		if r.filled, b = r.filled+n, b[n:]; r.filled < len(r.header) {
			break
		}
		missing := int(binary.BigEndian.Uint16(r.header[3:])) - r.body
		if len(b) < missing {
			r.body += len(b)
			break
		}
		*r, b, ended = recordEnds{}, b[missing:], true
	}
	return ended
}
