package admission

import (
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"
)

func TestArrivalsCountOnlyOtherHosts(t *testing.T) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	// With IP_FREEBIND, the socket can have an address that this host lacks. It sends nothing.
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_FREEBIND, 1); err != nil {
		t.Fatal(err)
	}
	if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{192, 0, 2, 1}}); err != nil {
		t.Fatal(err)
	}
	var a Admitter
	for from, want := range map[string]uint64{"127.0.0.1": 0, "192.0.2.1": 0, "::ffff:192.0.2.1": 0, "192.0.2.2": 1} {
		before := a.Arrivals()
		a.arrivals.note(fd, netip.AddrPortFrom(netip.MustParseAddr(from), 40000))
		if got := a.Arrivals() - before; got != want {
			t.Errorf("a client from %s adds %d arrivals, want %d", from, got, want)
		}
	}
}
