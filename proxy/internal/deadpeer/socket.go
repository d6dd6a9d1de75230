package deadpeer

import (
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
)

// unanswered reports whether the kernel has repeated data or a window probe, and has received nothing since. A slow reader
// responds to each of them, although minutes can pass between two.
func unanswered(info *unix.TCPInfo) bool {
	return info.Probes > 1 || info.Retransmits > 0 && time.Duration(info.Last_data_sent)*time.Millisecond < silence(info)
}

// silence returns the time since the peer's last packet, as the kernel computes it for keepalives.
func silence(info *unix.TCPInfo) time.Duration {
	return time.Duration(min(info.Last_ack_recv, info.Last_data_recv)) * time.Millisecond
}

// keepaliveTime returns the silence after which keepalives would end the connection, or 0 if they are off.
func keepaliveTime(fd int) time.Duration {
	option := func(level, name int) int {
		value, _ := unix.GetsockoptInt(fd, level, name) // every TCP socket has these options
		return value
	}
	if option(unix.SOL_SOCKET, unix.SO_KEEPALIVE) == 0 {
		return 0
	}
	const tcp = unix.IPPROTO_TCP
	return time.Duration(option(tcp, unix.TCP_KEEPIDLE)+option(tcp, unix.TCP_KEEPCNT)*option(tcp, unix.TCP_KEEPINTVL)) * time.Second
}

// end makes all reads and writes fail, so that the owner of the socket closes it. Closing then discards the data in flight,
// which must not arrive after its sender has been told of the failure. The calls fail only if the connection has already ended.
func end(fd int) {
	_ = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	_ = unix.Shutdown(fd, unix.SHUT_RDWR)
}

// peerOf returns the address of the peer, or "" if the connection has ended.
func peerOf(fd int) string {
	switch address, _ := unix.Getpeername(fd); a := address.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port)).String()
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(a.Addr).Unmap(), uint16(a.Port)).String()
	}
	return ""
}
