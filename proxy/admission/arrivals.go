package admission

import (
	"net/netip"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// arrivals detects that clients from other hosts get through to this one.
type arrivals struct {
	seen  atomic.Bool // one has arrived since the last call of Admitter.Arrivals
	count atomic.Uint64
}

// note is called for each accepted connection. A connection within this host has the same address at both ends.
func (a *arrivals) note(fd int, from netip.AddrPort) {
	if a.seen.Load() || !from.IsValid() || from.Addr().Unmap().IsLoopback() {
		return
	}
	var own netip.Addr
	switch address, _ := unix.Getsockname(fd); address := address.(type) {
	case *unix.SockaddrInet4:
		own = netip.AddrFrom4(address.Addr)
	case *unix.SockaddrInet6:
		own = netip.AddrFrom16(address.Addr)
	}
	if own.Unmap() != from.Addr().Unmap().WithZone("") {
		a.seen.Store(true)
	}
}

// Arrivals returns a number that has grown since the last call if a client from another host has connected meanwhile.
func (a *Admitter) Arrivals() uint64 {
	if a.arrivals.seen.Swap(false) {
		return a.arrivals.count.Add(1)
	}
	return a.arrivals.count.Load()
}
