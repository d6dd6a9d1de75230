package pool

import (
	"io"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// Abandon closes a connection to a server and discards any data that the server has not acknowledged at the
// TCP level. During a network partition, the kernel would otherwise keep retransmitting that data for
// minutes. A write could then run long after its client was told that the outcome is unknown. By then the
// client may have checked the data and repeated the write.
func Abandon(c io.Closer) error {
	if conn, ok := c.(net.Conn); ok && discardUnacked(conn) {
		return closeWithReset(conn)
	}
	return c.Close()
}

// discardUnacked reports whether c has unacknowledged data, and if so sets SO_LINGER so that closing c
// discards it. A socket without such data is left to close normally, because the server would log a
// connection reset.
func discardUnacked(c net.Conn) (dropped bool) {
	sc, ok := c.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return false
	}
	_ = raw.Control(func(fd uintptr) { // Control fails only if the socket is closed
		left, err := unix.IoctlGetInt(int(fd), unix.TIOCOUTQ)
		dropped = err == nil && left > 0 &&
			unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}) == nil
	})
	return dropped
}

// closeWithReset closes a connection for which discardUnacked returned true. Closing sends a single TCP
// reset, which is lost during a network partition. The server would then keep the session and its locks until
// its own keepalive expires, after two hours.
//
// To prevent this, closeWithReset dials the server from the same local port in the background, which the
// kernel retries for two minutes. A server that still has the old connection responds on behalf of that
// connection and receives another reset (RFC 9293, 3.5.1, "Half-Open Connections").
func closeWithReset(c net.Conn) error {
	local, remote := c.LocalAddr(), c.RemoteAddr()
	err := c.Close()
	if _, ok := remote.(*net.TCPAddr); ok {
		go func() {
			d := net.Dialer{LocalAddr: local, Control: KeepPort}
			if again, err := d.Dial(remote.Network(), remote.String()); err == nil {
				_ = again.Close()
			}
		}()
	}
	return err
}

// KeepPort is the net.Dialer.Control function for connections to servers. It sets SO_REUSEADDR, because
// Abandon may need to bind the same local port again while a connection to another server is using it.
func KeepPort(_, _ string, c syscall.RawConn) error {
	return c.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) // fails only if the socket is closed
	})
}
