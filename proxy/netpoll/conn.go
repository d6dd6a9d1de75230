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

// Conn is a socket that is registered with a Loop. Reads and writes never block. Several goroutines may use a
// Conn, but the order of their reads and writes is then undefined.
type Conn struct {
	handler Handler

	mu struct {
		sync.Mutex
		loop      *Loop
		slot      int32 // index in the loop's table of connections; gen distinguishes reuses of the slot
		gen       uint32
		fd        int    // -1 after Close or Release
		queued    bool   // true while the connection is queued for another read in the next iteration
		readable  bool   // true if the socket may have unread data
		forceRead bool   // set by the Again method, to force a read even without an epoll event
		ended     bool   // true after EOF or an error was signaled; epoll will not report it again
		blocked   bool   // true after a partial write, while EPOLLOUT is requested
		grown     bool   // true after GrowReceiveBuffer has acted
		everRead  bool   // true after the first Read, which shows that this is not a listener
		ahead     []byte // bytes that were read ahead and not yet returned by Read
		failed    error  // error that ended reading, including io.EOF
	}
}

// watchedEvents are the epoll events that are requested for every connection. They are edge-triggered, and
// report the peer's shutdown separately from its data.
const watchedEvents = unix.EPOLLIN | unix.EPOLLRDHUP | unix.EPOLLET&0xffffffff

// Add registers the non-blocking stream socket fd with the loop and initializes c, which must be a zero Conn.
// The loop owns fd from now on, and closes it if Add fails.
func (l *Loop) Add(c *Conn, fd int, h Handler) error {
	c.handler = h
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.fd, c.mu.loop = fd, l
	err := c.join(l)
	if err != nil {
		_ = unix.Close(fd)
		c.mu.fd = -1
	}
	return err
}

// join registers the connection with loop l. It changes nothing if that fails. c.mu must be held.
func (c *Conn) join(l *Loop) error {
	slot, gen, err := l.allocSlot(c)
	if err == nil {
		ev := event(watchedEvents, slot, gen)
		if c.mu.blocked {
			ev.Events |= unix.EPOLLOUT
		}
		if err = unix.EpollCtl(l.epoll, unix.EPOLL_CTL_ADD, c.mu.fd, &ev); err == nil {
			c.mu.loop, c.mu.slot, c.mu.gen = l, slot, gen
			return nil
		}
		l.freeSlot(slot)
	}
	return fmt.Errorf("register a connection with an event loop: %w", err)
}

// On reports whether the connection is registered with l.
func (c *Conn) On(l *Loop) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.loop == l
}

// Move transfers the connection to another loop. If that fails, the connection stays where it is. The caller must
// call Resume afterwards, because epoll does not report the bytes that the former loop has read ahead.
func (c *Conn) Move(to *Loop) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.mu.fd < 0:
		return ErrClosed
	case c.mu.loop == to:
		return nil
	}
	from, slot := c.mu.loop, c.mu.slot
	if err := c.join(to); err != nil {
		return err
	}
	_ = unix.EpollCtl(from.epoll, unix.EPOLL_CTL_DEL, c.mu.fd, nil) // fails only for a bad descriptor
	from.freeSlot(slot)
	return nil
}

// Resume schedules a call of Handler.Readable if there may be unread data or the connection is closed. It is
// needed after Readable has returned false.
func (c *Conn) Resume() {
	c.mu.Lock()
	l, pending := c.mu.loop, c.pending()
	c.mu.Unlock()
	if pending {
		l.Post(c)
	}
}

// Again makes the next Read or Resume treat the connection as readable, even without an event. It is for
// callers that buffer input themselves, such as TLS.
func (c *Conn) Again() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.forceRead = true
}

// Turn implements Task. It calls Handler.Readable if input is pending. If the connection has moved, it
// forwards the task to the new loop.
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

// pending reports whether Handler.Readable should be called, because there may be unread data or the
// connection is closed. c.mu must be held.
func (c *Conn) pending() bool { return c.unread() || c.mu.fd < 0 }

// unread reports whether there may be data to read. c.mu must be held.
func (c *Conn) unread() bool { return c.mu.readable || c.mu.forceRead || len(c.mu.ahead) > 0 }

// notifyReadable calls Handler.Readable. If the handler returns true and input is still pending, it queues
// the connection for the next iteration.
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

// serveAgain gives another read to a connection that still had data at the end of its turn in the previous
// iteration.
func (c *Conn) serveAgain(l *Loop) {
	c.mu.Lock()
	c.mu.queued = false
	c.mu.Unlock()
	c.Turn(l)
}

// readEvents are the events after which a read returns data, EOF or an error. endEvents are those that signal
// EOF or an error.
const (
	readEvents = unix.EPOLLIN | endEvents
	endEvents  = unix.EPOLLRDHUP | unix.EPOLLHUP | unix.EPOLLERR
)

// recordEvents updates the connection's read state from a set of epoll events.
func (c *Conn) recordEvents(events uint32) {
	if events&readEvents == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.readable = true
	c.mu.ended = c.mu.ended || events&endEvents != 0
}

// dispatch calls the handler for events that were already passed to recordEvents.
func (c *Conn) dispatch(l *Loop, events uint32) {
	c.mu.Lock()
	if c.mu.fd < 0 || c.mu.loop != l { // closed, or moved to another loop that gets its own events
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

// unblock clears the blocked state and stops requesting EPOLLOUT. c.mu must be held.
func (c *Conn) unblock() {
	c.mu.blocked = false
	ev := event(watchedEvents, c.mu.slot, c.mu.gen)
	_ = unix.EpollCtl(c.mu.loop.epoll, unix.EPOLL_CTL_MOD, c.mu.fd, &ev) // fails only for a bad descriptor
}

// Read reads the available bytes, or returns ErrWouldBlock if there are none. Any other error is io.EOF,
// ErrClosed or a syscall.Errno, and later reads return it again.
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

// receive reads from the socket into b if the socket may be readable, and returns the number of bytes read.
// c.mu must be held.
func (c *Conn) receive(b []byte) int {
	for c.mu.readable && c.mu.failed == nil {
		n, _, e := syscall.RawSyscall6(unix.SYS_RECVFROM, uintptr(c.mu.fd), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)), 0, 0, 0)
		if e != unix.EINTR {
			return c.received(int(n), len(b), e)
		}
	}
	return 0
}

// received updates the read state from the result of a receive into a buffer of size room, and returns the
// number of bytes read. c.mu must be held.
func (c *Conn) received(n, room int, e syscall.Errno) int {
	switch {
	case e == unix.EAGAIN:
		c.mu.readable = false
	case e != 0:
		c.mu.failed = e
	case n == 0:
		c.mu.failed = io.EOF
	default:
		// A short read means that the socket is drained (epoll(7), "Questions and answers"). After the peer
		// has shut down, one more read is still needed to get the EOF or error.
		c.mu.readable = n == room || c.mu.ended
		return n
	}
	return 0
}

// Quiet reports whether the connection is open and has no unread data. If the loop has polled within the last
// pollFreshness, Quiet trusts that result instead of asking the kernel. The system call is expensive compared
// with handling a message, and data could arrive right after it anyway.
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

// peek checks for an unread byte without consuming it. c.mu must be held.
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

// Unread reports whether the connection has received data that has not been read.
func (c *Conn) Unread() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.ahead) > 0 {
		return true
	}
	n, e := c.peek() // ask the kernel, because the loop may not have seen the event yet
	return e == 0 && n > 0
}

// Accept accepts a connection on a listening socket and returns its non-blocking descriptor. It returns
// ErrWouldBlock if no connection is pending. from is zero for a Unix socket.
func (c *Conn) Accept() (fd int, from netip.AddrPort, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.fd < 0 {
		return -1, from, ErrClosed
	}
	for c.mu.readable {
		// Use syscall.Accept4, because unix.Accept4 would make an extra system call to get the socket's
		// protocol.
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

// mayAccept polls the listener and reports whether another connection may be pending. That is cheaper than a
// failing accept(2), which allocates a socket and frees it again. c.mu must be held.
func (c *Conn) mayAccept() bool {
	listener, now := unix.PollFd{Fd: int32(c.mu.fd), Events: unix.POLLIN}, unix.Timespec{}
	n, _, e := syscall.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&listener)), 1, uintptr(unsafe.Pointer(&now)), 0, 0, 0)
	return n > 0 || e != 0
}

// addrPort converts the address of a TCP socket. It unmaps IPv4-mapped IPv6 addresses, so that logs show them
// in the usual IPv4 form.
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

// LocalAddr returns the local address. It is zero if the socket is closed or is not a TCP socket.
func (c *Conn) LocalAddr() netip.AddrPort { return c.address(syscall.Getsockname) }

// RemoteAddr returns the peer's address. It is zero if the socket is closed or is not a TCP socket.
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

// Release unregisters the connection from its loop and transfers the descriptor to the caller, together with
// any bytes that were read ahead. Afterwards the Conn behaves as if it were closed.
func (c *Conn) Release() (fd int, unread []byte, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if fd = c.mu.fd; fd < 0 {
		return -1, nil, ErrClosed
	}
	unread = bytes.Clone(c.mu.ahead)
	_ = unix.EpollCtl(c.mu.loop.epoll, unix.EPOLL_CTL_DEL, fd, nil) // fails only for a bad descriptor
	c.mu.loop.freeSlot(c.mu.slot)
	c.mu.fd = -1
	return fd, unread, nil
}

// maxPieces is the maximum number of buffers that Write passes to one system call.
const maxPieces = 16

// Write writes the pieces in order, as far as the socket accepts them. If it returns a short count and no
// error, the caller should write the rest when Handler.Writable is called.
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

// block requests EPOLLOUT, so that the handler is called when the socket is writable again. c.mu must be
// held.
func (c *Conn) block() error {
	ev := event(watchedEvents|unix.EPOLLOUT, c.mu.slot, c.mu.gen)
	if err := unix.EpollCtl(c.mu.loop.epoll, unix.EPOLL_CTL_MOD, c.mu.fd, &ev); err != nil {
		return err
	}
	c.mu.blocked = true
	return nil
}

// writev sends the pieces with one system call, skipping their first skip bytes.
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

// CloseWrite shuts down the sending side of the connection.
func (c *Conn) CloseWrite() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.fd < 0 {
		return ErrClosed
	}
	return unix.Shutdown(c.mu.fd, unix.SHUT_WR)
}

// Control calls f with the file descriptor, which stays open during the call.
func (c *Conn) Control(f func(fd uintptr)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.fd < 0 {
		return ErrClosed
	}
	f(uintptr(c.mu.fd))
	return nil
}

// Close closes the connection and schedules a call of Handler.Readable. Any goroutine may call it, and
// repeated calls do nothing.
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

// Dup duplicates the file descriptor of conn. The duplicate is not registered with the Go runtime's poller,
// and stays valid after conn is closed.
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
