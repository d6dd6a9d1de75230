package admission

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// deferAcceptSeconds is how long the kernel holds back a new connection whose client has sent nothing. The
// kernel converts the value into a number of retransmissions, the first of which occurs after one second.
const deferAcceptSeconds = 1

// setDeferAccept makes a listening socket report a connection only when data has arrived (tcp(7),
// TCP_DEFER_ACCEPT). The client always sends first, so this saves a separate wakeup for its first packet.
func setDeferAccept(socket controller) error {
	return control(socket, func(fd int) error {
		return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_DEFER_ACCEPT, deferAcceptSeconds)
	})
}

// setNoDelay sets TCP_NODELAY (tcp(7)) on a listening socket, so that accepted connections inherit it. That
// saves setting it on each connection, as package net would.
func setNoDelay(socket controller) error {
	return control(socket, func(fd int) error {
		return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
	})
}

// keepSending lets the connections of a listening socket send from a virtual IP that has left this host (ip(7),
// IP_TRANSPARENT). A client that reconnects during a move may still reach the old holder. Without a response it
// would wait forever, because all that it has sent is acknowledged. The option is set after bind, because it
// would also allow binding to an address of another host.
func keepSending(socket syscall.Conn) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	return control(raw, func(fd int) error { return unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_TRANSPARENT, 1) })
}

// setListenerKeepalive sets the keepalive options of a listening socket. Future connections inherit them
// (tcp(7), "Socket options").
func setListenerKeepalive(socket controller, k KeepaliveConfig) error {
	return control(socket, func(fd int) error { return setKeepalive(fd, k) })
}

// setKeepalive sets the TCP keepalive options of a socket. An idle time of zero disables keepalive.
func setKeepalive(fd int, k KeepaliveConfig) error {
	if k.Idle <= 0 {
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 0)
	}
	for _, o := range []struct{ level, option, value int }{
		{unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1},
		{unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, int(k.Idle / time.Second)},
		{unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, int(k.Interval / time.Second)},
		{unix.IPPROTO_TCP, unix.TCP_KEEPCNT, k.Count},
	} {
		if err := unix.SetsockoptInt(fd, o.level, o.option, o.value); err != nil {
			return err
		}
	}
	return nil
}

// controller gives access to a socket's file descriptor, like syscall.RawConn.
type controller interface {
	Control(f func(fd uintptr)) error
}

// control calls f with the socket's file descriptor and returns the error of f.
func control(socket controller, f func(fd int) error) (err error) {
	if cerr := socket.Control(func(fd uintptr) { err = f(int(fd)) }); cerr != nil {
		return cerr
	}
	return err
}
