package pgprobe

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// unacknowledged reports whether a TCP connection has sent data that the peer's kernel has not acknowledged
// (tcp(7), TCP_INFO). A live kernel acknowledges data within a round trip, even if the receiving process is
// stopped. known is false if the information is unavailable, as for a Unix socket.
func unacknowledged(raw net.Conn) (pending, known bool) {
	tcp, ok := raw.(syscall.Conn)
	if !ok {
		return false, false
	}
	rc, err := tcp.SyscallConn()
	if err != nil {
		return false, false
	}
	var info *unix.TCPInfo
	if cerr := rc.Control(func(fd uintptr) {
		info, err = unix.GetsockoptTCPInfo(int(fd), syscall.IPPROTO_TCP, unix.TCP_INFO)
	}); cerr != nil || err != nil {
		return false, false
	}
	return info.Unacked > 0, true
}
