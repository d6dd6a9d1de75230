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

// keepaliveOptions holds TCP_KEEPIDLE and TCP_KEEPINTVL, in seconds.
type keepaliveOptions struct{ idle, interval int }

func keepaliveOf(fd int) keepaliveOptions {
	return keepaliveOptions{option(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE), option(fd, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL)}
}

// set applies the options. Every TCP socket accepts them.
func (k keepaliveOptions) set(fd int) {
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, k.interval)
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, k.idle)
}

// option returns an option that every TCP socket has.
func option(fd, level, name int) int {
	value, _ := unix.GetsockoptInt(fd, level, name)
	return value
}

// keepaliveTime returns the silence after which keepalives would end the connection, or 0 if they are off.
func keepaliveTime(fd int) time.Duration {
	if option(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE) == 0 {
		return 0
	}
	k := keepaliveOf(fd)
	return time.Duration(k.idle+option(fd, unix.IPPROTO_TCP, unix.TCP_KEEPCNT)*k.interval) * time.Second
}

// end makes all reads and writes fail, so that the owner of the socket closes it. Closing then discards the data in flight,
// which must not arrive after its sender has been told of the failure. The calls fail only if the connection has already ended.
func end(fd int) {
	_ = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	_ = unix.Shutdown(fd, unix.SHUT_RDWR)
}

// addressOf returns the result of Getpeername or Getsockname as text, or "" if the connection has ended.
func addressOf(address unix.Sockaddr, _ error) string {
	switch a := address.(type) {
	case *unix.SockaddrInet4:
		return textOf(netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port)))
	case *unix.SockaddrInet6:
		return textOf(netip.AddrPortFrom(netip.AddrFrom16(a.Addr), uint16(a.Port)))
	}
	return ""
}

func textOf(a netip.AddrPort) string {
	return netip.AddrPortFrom(a.Addr().Unmap().WithZone(""), a.Port()).String()
}
