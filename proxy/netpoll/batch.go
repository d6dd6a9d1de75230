package netpoll

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file batches the receives and sends of several connections. Consecutive system calls find the kernel's
// code and data in the CPU caches, and the same holds for the handlers that run between batches. With
// io_uring, a batch is one system call.

const (
	maxCalls  = 64 // maximum number of receives or sends in one batch
	callFlags = unix.MSG_DONTWAIT | unix.MSG_NOSIGNAL
)

// call is one receive or send in a batch. The connection's lock is held until the call has completed.
type call struct {
	conn  *Conn
	bytes []byte // buffer to fill or send; never empty
	n     int
	errno syscall.Errno // result; EINTR means that the call has not been made yet
}

// UseRing makes the loop use io_uring for its batches. It returns an error if io_uring is unavailable. It
// must be called before Run.
func (l *Loop) UseRing() (err error) {
	l.ring, err = newRing()
	return err
}

// RingWorks returns nil if this process can use io_uring, and otherwise the error that UseRing would return.
func RingWorks() error {
	r, err := newRing()
	if err == nil {
		r.close()
	}
	return err
}

// addCall locks c and adds a call for it to the batch, if wanted(c) is true. It skips a connection whose lock
// is taken, because the loop must not block while it holds the locks of other connections.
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

// makeCalls performs the calls that addCall has collected, and returns them with their results.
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

// readAheadLen is the number of bytes that are read from one connection before its handler runs.
// readAheadStride is the distance between the buffers for those bytes. It is slightly larger, so that the
// buffers do not all start in the same CPU cache set.
const (
	readAheadLen    = 4 << 10
	readAheadStride = readAheadLen + 128
)

// readAhead reads up to readAheadLen bytes from each readable connection in served, in one batch, before any
// of their handlers runs.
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

// canReadAhead reports whether the loop may read from the connection before its handler calls Read. c.mu must
// be held.
func (c *Conn) canReadAhead() bool {
	return c.mu.everRead && c.mu.readable && c.mu.failed == nil && len(c.mu.ahead) == 0
}

// saveReadAhead copies read-ahead bytes that the handlers have not consumed out of the loop's buffer, so that
// the buffer can be reused.
func (l *Loop) saveReadAhead() {
	for i, c := range l.readAheadConns {
		c.mu.Lock()
		c.mu.ahead = append([]byte(nil), c.mu.ahead...) // yields nil if no bytes are left
		c.mu.Unlock()
		l.readAheadConns[i] = nil
	}
	l.readAheadConns = l.readAheadConns[:0]
}

// Send is one write for SendAll.
type Send struct {
	To    *Conn
	Bytes []byte // must not be empty
	Sent  int    // number of bytes written; set by SendAll
}

// SendAll writes to several connections in one batch, as much as each socket accepts. A connection may appear
// in sends only once. SendAll reports no errors. The caller must pass any unsent bytes to Write, which does
// report them. Only the loop's goroutine may call SendAll.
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

// unblocked reports whether the socket accepted all of the previous write. c.mu must be held.
func (c *Conn) unblocked() bool { return !c.mu.blocked }
