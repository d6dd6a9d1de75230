package netpoll

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Receiving from several connections at once, and sending to them. One call after the other finds the kernel's part of it in the
// processor's caches, and so do the handlers with theirs in between. With a ring they are one system call.

const (
	maxCalls  = 64 // that are made at once
	callFlags = unix.MSG_DONTWAIT | unix.MSG_NOSIGNAL
)

// call is a receive or a send. The lock of its connection is held until it is made.
type call struct {
	conn  *Conn
	bytes []byte // not empty
	n     int
	errno syscall.Errno // EINTR: it is yet to be made
}

// UseRing has the loop make its batches by io_uring, or returns why it cannot. It is called before Run.
func (l *Loop) UseRing() (err error) {
	l.ring, err = newRing()
	return err
}

// RingWorks returns why UseRing would fail in this process.
func RingWorks() error {
	r, err := newRing()
	if err == nil {
		r.close()
	}
	return err
}

// enlist locks a connection for a call, if one is wanted. It does not wait: the loop holds the locks of others.
func (l *Loop) addCall(c *Conn, b []byte, wanted func(*Conn) bool) {
	if len(l.calls) == maxCalls || !c.mu.TryLock() {
		return
	}
	if c.mu.fd < 0 || c.mu.loop != l || !wanted(c) {
		c.mu.Unlock()
		return
	}
	l.calls = append(l.calls, call{conn: c, bytes: b, errno: unix.EINTR})
}

// makeCalls makes the calls that were enlisted, and returns them.
func (l *Loop) makeCalls(op uint8) []call {
	calls := l.calls
	l.calls = calls[:0]
	if l.ring != nil && len(calls) > 1 {
		l.ring.run(op, calls)
	}
	trap := uintptr(unix.SYS_RECVFROM)
	if op == opSend {
		trap = unix.SYS_SENDTO
	}
	for i := range calls {
		for c := &calls[i]; c.errno == unix.EINTR; {
			n, _, e := syscall.RawSyscall6(trap, uintptr(c.conn.mu.fd), uintptr(unsafe.Pointer(&c.bytes[0])), uintptr(len(c.bytes)), callFlags, 0, 0)
			c.n, c.errno = max(int(n), 0), e
		}
	}
	return calls
}

// aheadMessage is how much is read ahead of one connection, in bytes. Their buffers begin in different lines of the caches.
const (
	readAheadLen    = 4 << 10
	readAheadStride = readAheadLen + 128
)

// readAhead reads from the connections of these events what is short, before anybody is told.
func (l *Loop) readAhead(served []*Conn, events []unix.EpollEvent) {
	for i, c := range served {
		if c != nil && events[i].Events == unix.EPOLLIN {
			l.addCall(c, l.ahead[len(l.calls)*readAheadStride:][:readAheadLen], (*Conn).canReadAhead)
		}
	}
	calls := l.makeCalls(opRecv)
	for i := range calls {
		c, b := calls[i].conn, calls[i].bytes
		if n := c.received(calls[i].n, len(b), calls[i].errno); n > 0 {
			c.mu.ahead = b[:n:n]
			l.readAheadConns = append(l.readAheadConns, c)
		}
		c.mu.Unlock()
	}
	clear(calls)
}

// readsAhead reports that the connection may be read for whoever will ask. The lock is held.
func (c *Conn) canReadAhead() bool {
	return c.mu.everRead && c.mu.readable && c.mu.failed == nil && len(c.mu.ahead) == 0
}

// keepAhead takes what nobody has asked for out of the loop's buffer.
func (l *Loop) saveReadAhead() {
	for i, c := range l.readAheadConns {
		c.mu.Lock()
		c.mu.ahead = append([]byte(nil), c.mu.ahead...) // nil, if it is empty
		c.mu.Unlock()
		l.readAheadConns[i] = nil
	}
	l.readAheadConns = l.readAheadConns[:0]
}

// Send is bytes for a connection.
type Send struct {
	To    *Conn
	Bytes []byte // not empty
	Sent  int    // how many of them SendAll has written
}

// SendAll writes to several connections at once, to each once at most, what their sockets take. What it has not written, for
// whatever reason, is left to Write, which reports the reason. It is for the loop's goroutine.
func (l *Loop) SendAll(sends []Send) {
	for _, s := range sends {
		l.addCall(s.To, s.Bytes, (*Conn).unblocked)
	}
	calls := l.makeCalls(opSend)
	next := 0
	for i := range calls {
		for sends[next].To != calls[i].conn {
			next++
		}
		sends[next].Sent = calls[i].n
		calls[i].conn.mu.Unlock()
	}
	clear(calls)
}

// unblocked reports that the socket has taken all that was written. The lock is held.
func (c *Conn) unblocked() bool { return !c.mu.blocked }
