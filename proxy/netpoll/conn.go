package netpoll

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strconv"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Conn is a socket that a loop watches. Reading and writing never block. It may be used
// by several goroutines; what they read and write is in no order then.
type Conn struct {
	handler Handler

	mu struct {
		sync.Mutex
		loop      *Loop
		slot      int32 // in the loop, with
		gen       uint32
		fd        int    // -1: closed
		queued    bool   // in again of a loop
		readable  bool   // since the last event not all was read
		forceRead bool   // Again: the handler is to read, whatever the socket has
		ended     bool   // the peer has closed, or the socket has an error: no other event comes
		blocked   bool   // a write did not take everything; EPOLLOUT is asked for
		everRead  bool   // somebody has read: it is no listener
		ahead     []byte // was read, and nobody has asked for it yet
		failed    error  // what reading has ended with
	}
}

// watched are the events of a connection: edge-triggered, and the peer's end of stream
// apart from its bytes.
const watchedEvents = unix.EPOLLIN | unix.EPOLLRDHUP | unix.EPOLLET&0xffffffff

// Add has the loop watch a non-blocking stream socket, whose descriptor it owns from now
// on, also after an error. c is zero and gets the connection.
func (l *Loop) Add(c *Conn, fd int, h Handler) error {
	c.handler = h
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.fd = fd
	return c.join(l)
}

// join has a loop watch the connection; after an error it is closed. The lock is held.
func (c *Conn) join(l *Loop) error {
	c.mu.loop = l
	err := l.allocSlot(c)
	if err == nil {
		ev := event(watchedEvents, c.mu.slot, c.mu.gen)
		if err = unix.EpollCtl(l.epoll, unix.EPOLL_CTL_ADD, c.mu.fd, &ev); err == nil {
			return nil
		}
		l.freeSlot(c.mu.slot)
	}
	_ = unix.Close(c.mu.fd)
	c.mu.fd = -1
	return fmt.Errorf("add a connection to a loop: %w", err)
}

// On reports that it is that loop which watches the connection.
func (c *Conn) On(l *Loop) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.loop == l
}

// Move has another loop watch the connection, of which nothing is under way: what was
// written has been taken. After an error it is closed.
func (c *Conn) Move(to *Loop) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.mu.fd < 0:
		return ErrClosed
	case c.mu.loop == to:
		return nil
	}
	_ = unix.EpollCtl(c.mu.loop.epoll, unix.EPOLL_CTL_DEL, c.mu.fd, nil) // fails only on a bad descriptor
	c.mu.loop.freeSlot(c.mu.slot)
	c.mu.blocked = false
	return c.join(to)
}

// Resume has the handler told again of what there is to read, after it had returned false.
func (c *Conn) Resume() {
	c.mu.Lock()
	l, pending := c.mu.loop, c.pending()
	c.mu.Unlock()
	if pending {
		l.Post(c)
	}
}

// Again has the next Read, or Resume, look at the socket although nothing is known to be
// there: who reads keeps something of what came.
func (c *Conn) Again() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.forceRead = true
}

// Turn tells the handler of what there is to read, on the loop that watches the connection now.
func (c *Conn) Turn(l *Loop) {
	c.mu.Lock()
	pending, on := c.pending(), c.mu.loop
	c.mu.Unlock()
	switch {
	case !pending:
	case on != l:
		on.Post(c)
	default:
		c.notifyReadable(l)
	}
}

// pending reports that there may be something to read, or that the handler does not know
// yet that the connection is closed. The lock is held.
func (c *Conn) pending() bool { return c.unread() || c.mu.fd < 0 }

// unread reports that there may be something to read. The lock is held.
func (c *Conn) unread() bool { return c.mu.readable || c.mu.forceRead || len(c.mu.ahead) > 0 }

// tell calls the handler, and has it called in the next turn if it wants that.
func (c *Conn) notifyReadable(l *Loop) {
	if !c.handler.Readable(l) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mu.queued && c.pending() {
		c.mu.queued = true
		l.again = append(l.again, c)
	}
}

// turnAgain is the turn of a connection in again.
func (c *Conn) serveAgain(l *Loop) {
	c.mu.Lock()
	c.mu.queued = false
	c.mu.Unlock()
	c.Turn(l)
}

// Those events tell that there is something to read, the end of it included, and these that it
// ends.
const (
	readEvents = unix.EPOLLIN | endEvents
	endEvents  = unix.EPOLLRDHUP | unix.EPOLLHUP | unix.EPOLLERR
)

// note takes what an event says about reading.
func (c *Conn) recordEvents(events uint32) {
	if events&readEvents == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.readable = true
	c.mu.ended = c.mu.ended || events&endEvents != 0
}

// announce tells the handler of an event that was noted.
func (c *Conn) dispatch(l *Loop, events uint32) {
	c.mu.Lock()
	if c.mu.fd < 0 || c.mu.loop != l { // the loop to which it has gone has events of its own
		c.mu.Unlock()
		return
	}
	readable := events&readEvents != 0 && c.unread()
	writable := c.mu.blocked && events&(unix.EPOLLOUT|unix.EPOLLHUP|unix.EPOLLERR) != 0
	if writable {
		c.unblock()
	}
	c.mu.Unlock()
	if writable {
		c.handler.Writable(l)
	}
	if readable {
		c.notifyReadable(l)
	}
}

// unblock asks for EPOLLOUT no more. The lock is held.
func (c *Conn) unblock() {
	c.mu.blocked = false
	ev := event(watchedEvents, c.mu.slot, c.mu.gen)
	_ = unix.EpollCtl(c.mu.loop.epoll, unix.EPOLL_CTL_MOD, c.mu.fd, &ev) // fails only on a bad descriptor
}

// Read reads what is there, or returns ErrWouldBlock. Another error is io.EOF, ErrClosed or a
// syscall.Errno, and comes again.
func (c *Conn) Read(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.fd < 0 {
		return 0, ErrClosed
	}
	c.mu.everRead = true
	c.mu.readable, c.mu.forceRead = c.mu.readable || c.mu.forceRead, false
	n := copy(b, c.mu.ahead)
	if c.mu.ahead = c.mu.ahead[n:]; len(c.mu.ahead) == 0 {
		c.mu.ahead = nil
	}
	if n < len(b) {
		n += c.receive(b[n:])
	}
	switch {
	case n > 0 || len(b) == 0:
		return n, nil
	case c.mu.failed != nil:
		return 0, c.mu.failed
	}
	return 0, ErrWouldBlock
}

// receive reads what is there, if there may be something. The lock is held.
func (c *Conn) receive(b []byte) int {
	for c.mu.readable && c.mu.failed == nil {
		n, _, e := syscall.RawSyscall6(unix.SYS_RECVFROM, uintptr(c.mu.fd), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)), 0, 0, 0)
		if e != unix.EINTR {
			return c.received(int(n), len(b), e)
		}
	}
	return 0
}

// received notes how a receive of room bytes has ended, and returns how many it has got. The lock is held.
func (c *Conn) received(n, room int, e syscall.Errno) int {
	switch {
	case e == unix.EAGAIN:
		c.mu.readable = false
	case e != 0:
		c.mu.failed = e
	case n == 0:
		c.mu.failed = io.EOF
	default:
		// Less than asked for: that was all (epoll(7), "Questions and answers").
		c.mu.readable = n == room || c.mu.ended
		return n
	}
	return 0
}

// Quiet reports that the connection is open and there is nothing to read. It asks the kernel
// only where the loop has not just done so: a system call costs more than most that is done
// for a message, and something may always come just after it.
func (c *Conn) Quiet() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.fd >= 0 && !c.unread() && c.mu.loop.polledRecently() {
		return true
	}
	if len(c.mu.ahead) > 0 || c.mu.failed != nil {
		return false
	}
	_, e := c.peek()
	if e == unix.EAGAIN {
		c.mu.readable = false
	}
	return e == unix.EAGAIN
}

// peek looks whether a byte is there, and leaves it. The lock is held.
func (c *Conn) peek() (n int, e syscall.Errno) {
	if c.mu.fd < 0 {
		return 0, unix.EBADF
	}
	var b [1]byte
	for {
		r, _, e := syscall.RawSyscall6(unix.SYS_RECVFROM, uintptr(c.mu.fd), uintptr(unsafe.Pointer(&b[0])), 1, unix.MSG_PEEK, 0, 0)
		if e != unix.EINTR {
			return int(r), e
		}
	}
}

// Unread reports that something has come that was not read.
func (c *Conn) Unread() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.ahead) > 0 {
		return true
	}
	n, e := c.peek() // its event may not have been seen yet
	return e == 0 && n > 0
}

// Accept takes a connection of a listening socket, which is non-blocking, or returns ErrWouldBlock.
// from is zero for a Unix socket.
func (c *Conn) Accept() (fd int, from netip.AddrPort, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.fd < 0 {
		return -1, from, ErrClosed
	}
	for c.mu.readable {
		// That of package unix asks for the protocol, too.
		fd, sa, err := syscall.Accept4(c.mu.fd, syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC)
		switch {
		case err == nil:
			c.mu.readable = c.mayAccept()
			return fd, addrPort(sa), nil
		case errors.Is(err, unix.EAGAIN):
			c.mu.readable = false
		case !errors.Is(err, unix.EINTR) && !errors.Is(err, unix.ECONNABORTED):
			return -1, from, err
		}
	}
	return -1, from, ErrWouldBlock
}

// mayAccept reports that a further connection may be waiting. accept(2) would make a socket and destroy it again to tell that
// none is. The lock is held.
func (c *Conn) mayAccept() bool {
	listener, now := unix.PollFd{Fd: int32(c.mu.fd), Events: unix.POLLIN}, unix.Timespec{}
	n, _, e := syscall.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&listener)), 1, uintptr(unsafe.Pointer(&now)), 0, 0, 0)
	return n > 0 || e != 0
}

// addrPort returns the address of a TCP socket. An IPv4 address on a socket for both versions is one, so that logs have it as people write it.
func addrPort(sa syscall.Sockaddr) netip.AddrPort {
	switch a := sa.(type) {
	case *syscall.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port))
	case *syscall.SockaddrInet6:
		ip := netip.AddrFrom16(a.Addr).Unmap()
		if a.ZoneId != 0 && ip.Is6() {
			ip = ip.WithZone(strconv.FormatUint(uint64(a.ZoneId), 10))
		}
		return netip.AddrPortFrom(ip, uint16(a.Port))
	}
	return netip.AddrPort{}
}

// LocalAddr returns the address of a TCP socket on this side. It is zero if the socket is another one, or closed.
func (c *Conn) LocalAddr() netip.AddrPort { return c.address(syscall.Getsockname) }

// RemoteAddr returns the address of the peer of a TCP socket. It is zero if the socket is another one, or closed.
func (c *Conn) RemoteAddr() netip.AddrPort { return c.address(syscall.Getpeername) }

func (c *Conn) address(of func(fd int) (syscall.Sockaddr, error)) netip.AddrPort {
	c.mu.Lock()
	defer c.mu.Unlock()
	sa, err := of(c.mu.fd)
	if err != nil {
		return netip.AddrPort{}
	}
	return addrPort(sa)
}

// Release has the loop watch the connection no more and gives its descriptor away, with what
// was received and nobody has read. What the handler returns and does has no effect any more.
func (c *Conn) Release() (fd int, unread []byte, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if fd = c.mu.fd; fd < 0 {
		return -1, nil, ErrClosed
	}
	unread = bytes.Clone(c.mu.ahead)
	_ = unix.EpollCtl(c.mu.loop.epoll, unix.EPOLL_CTL_DEL, fd, nil) // fails only on a bad descriptor
	c.mu.loop.freeSlot(c.mu.slot)
	c.mu.fd = -1
	return fd, unread, nil
}

// maxPieces is how many pieces one system call takes.
const maxPieces = 16

// Write writes the pieces one after the other, as far as the socket takes them. n less
// than their length without an error: the rest is to be written when Writable is called.
func (c *Conn) Write(pieces [][]byte) (n int, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(pieces) > 0 {
		switch {
		case c.mu.fd < 0:
			return n, ErrClosed
		case c.mu.blocked:
			return n, nil
		}
		some := pieces[:min(len(pieces), maxPieces)]
		pieces = pieces[len(some):]
		want, sent := 0, 0
		for _, p := range some {
			want += len(p)
		}
		for sent < want {
			k, e := writev(c.mu.fd, some, sent)
			switch {
			case e == unix.EINTR:
				continue
			case e == unix.EAGAIN:
				return n, c.block()
			case e != 0:
				return n, e
			}
			sent += k
			n += k
		}
	}
	return n, nil
}

// block asks to be told when the socket takes more. The lock is held.
func (c *Conn) block() error {
	ev := event(watchedEvents|unix.EPOLLOUT, c.mu.slot, c.mu.gen)
	if err := unix.EpollCtl(c.mu.loop.epoll, unix.EPOLL_CTL_MOD, c.mu.fd, &ev); err != nil {
		return err
	}
	c.mu.blocked = true
	return nil
}

// writev writes the pieces without their first skip bytes.
func writev(fd int, pieces [][]byte, skip int) (int, syscall.Errno) {
	var vec [maxPieces]unix.Iovec
	k := 0
	for _, p := range pieces {
		if skip >= len(p) {
			skip -= len(p)
			continue
		}
		vec[k].Base = &p[skip]
		vec[k].SetLen(len(p) - skip)
		skip = 0
		k++
	}
	if k == 1 {
		n, _, e := syscall.RawSyscall6(unix.SYS_SENDTO, uintptr(fd), uintptr(unsafe.Pointer(vec[0].Base)), uintptr(vec[0].Len), unix.MSG_NOSIGNAL, 0, 0)
		return int(n), e
	}
	msg := unix.Msghdr{Iov: &vec[0]}
	msg.SetIovlen(k)
	n, _, e := syscall.RawSyscall(unix.SYS_SENDMSG, uintptr(fd), uintptr(unsafe.Pointer(&msg)), unix.MSG_NOSIGNAL)
	return int(n), e
}

// CloseWrite ends the stream to the peer.
func (c *Conn) CloseWrite() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.fd < 0 {
		return ErrClosed
	}
	return unix.Shutdown(c.mu.fd, unix.SHUT_WR)
}

// Control calls f with the descriptor, which stays open meanwhile.
func (c *Conn) Control(f func(fd uintptr)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.fd < 0 {
		return ErrClosed
	}
	f(uintptr(c.mu.fd))
	return nil
}

// Close closes the connection. It may be called more than once and by any goroutine. The
// handler is told.
func (c *Conn) Close() error {
	c.mu.Lock()
	fd := c.mu.fd
	if fd < 0 {
		c.mu.Unlock()
		return nil
	}
	c.mu.fd = -1
	err := unix.Close(fd)
	l := c.mu.loop
	l.freeSlot(c.mu.slot)
	c.mu.Unlock()
	l.Post(c)
	return err
}

// Dup returns a descriptor of its own for the socket of a connection, which may be closed
// then: the runtime's poller does not watch it.
func Dup(conn syscall.Conn) (fd int, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return -1, err
	}
	if cerr := raw.Control(func(old uintptr) {
		fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0)
	}); cerr != nil {
		return -1, cerr
	}
	return fd, err
}
