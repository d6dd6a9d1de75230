package proxy

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// bytesAcked returns the number of bytes that the peer has acknowledged on a TCP connection (tcp(7),
// TCP_INFO). It returns 0 for a Unix socket, where a completed write is the only sign that the peer is
// reading.
func bytesAcked(conn net.Conn) (n uint64) {
	sc, ok := conn.(syscall.Conn)
	if !ok {
		return 0
	}
	rc, err := sc.SyscallConn()
	if err != nil {
		return 0
	}
	_ = rc.Control(func(fd uintptr) {
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			n = info.Bytes_acked
		}
	})
	return n
}
