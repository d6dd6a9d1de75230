package vip

import (
	"context"
	"net"
	"net/netip"
	"time"
)

// Owner returns the hardware address of another machine that has the address of c, or nil if none responds within
// about a second. It also returns nil if the address is not announced on a network segment. c must be valid.
func Owner(ctx context.Context, c Config) (net.HardwareAddr, error) {
	k, err := openKernel()
	if err != nil {
		return nil, err
	}
	defer k.Close()
	p, err := readIface(k, c.Interface)
	if err != nil || !c.hasNeighbors(p) {
		return nil, err
	}
	socket, err := openNeighborSocket(c.prefix().Addr(), p)
	if err != nil {
		return nil, err
	}
	defer socket.close()
	for range 3 { // a packet may be lost
		if err := socket.sendRequest(netip.Addr{}, nil); err != nil {
			return nil, err
		}
		if owner, err := socket.readClaim(ctx, time.Now().Add(300*time.Millisecond)); owner != nil || err != nil {
			return owner, err
		}
	}
	return nil, ctx.Err()
}
