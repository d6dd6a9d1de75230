package vip

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
)

const (
	gatewayProbeEvery = time.Second
	// gatewayProbeTimeout is how long to wait for the gateway's response.
	gatewayProbeTimeout = 500 * time.Millisecond
	// maxMisses is the number of consecutive unanswered probes after which a gateway counts as unreachable.
	maxMisses = 3
)

// gateway identifies a gateway to probe by its interface and IP address.
type gateway struct {
	iface string
	addr  netip.Addr
}

// gateways returns the configured gateways without duplicates.
func (h *Holder) gateways() []gateway {
	var all []gateway
	seen := make(map[gateway]bool)
	for i := range h.cfgs {
		for _, text := range h.cfgs[i].Check {
			if gw := (gateway{h.cfgs[i].Interface, netip.MustParseAddr(text)}); !seen[gw] {
				seen[gw] = true
				all = append(all, gw)
			}
		}
	}
	return all
}

// assumeGateways makes all gateways count as reachable until their probes fail. It must be called before Run.
func (h *Holder) assumeGateways() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, gw := range h.gateways() {
		h.mu.reachableGateways[gw] = true
	}
	for i := range h.mu.links {
		h.mu.links[i].Gateway = true
	}
}

// gatewayProber tracks whether one gateway is reachable. It uses ARP or neighbor discovery instead of ICMP
// echo, because that needs no additional privilege and works with gateways that drop pings.
type gatewayProber struct {
	holder *Holder
	kernel kernel
	gw     gateway
	socket *neighborSocket
	// gatewayMAC is the MAC address that last responded. Probes go to it by unicast, so that other hosts are
	// not disturbed.
	gatewayMAC net.HardwareAddr
	misses     int // consecutive unanswered probes; initially maxMisses (unreachable)
	failures   failureLog
}

// probeGateway probes a gateway every second until ctx ends.
func (h *Holder) probeGateway(ctx context.Context, k kernel, gw gateway) {
	a := &gatewayProber{holder: h, kernel: k, gw: gw, misses: maxMisses, failures: failureLog{log: h.log.With("gateway", gw.addr)}}
	h.mu.Lock()
	if h.mu.reachableGateways[gw] { // see assumeGateways
		a.misses = 0
	}
	h.mu.Unlock()
	defer func() { a.socket.close() }()
	ticker := time.NewTicker(gatewayProbeEvery)
	defer ticker.Stop()
	for {
		p, changed := h.ifaces.get(gw.iface)
		if p.carrier && !p.noNeighbors {
			a.probe(ctx, p)
		} else {
			a.miss()
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-ticker.C:
		}
	}
}

// probe sends one probe to the gateway and records the result.
func (a *gatewayProber) probe(ctx context.Context, p iface) {
	owner, err := a.resolve(ctx, p)
	switch {
	case ctx.Err() != nil:
		return
	case err != nil:
		a.failures.failed("probe the gateway", err)
		a.socket.close()
		a.socket = nil
		if !exhaustion.Caused(err) { // a local lack of resources says nothing about the gateway
			a.miss()
		}
		return
	case owner == nil:
		a.miss()
	default:
		a.gatewayMAC = owner
		if a.misses >= maxMisses {
			a.holder.setGatewayReachable(a.gw, true)
		}
		a.misses = 0
	}
	a.failures.recovered()
}

func (a *gatewayProber) resolve(ctx context.Context, p iface) (net.HardwareAddr, error) {
	if a.socket != nil && a.socket.iface != p {
		a.socket.close()
		a.socket = nil
	}
	if a.socket == nil {
		var err error
		if a.socket, err = openNeighborSocket(a.gw.addr, p); err != nil {
			return nil, err
		}
	}
	// Discard packets that arrived since the last probe, so that they are not mistaken for a response to this
	// one.
	for {
		owner, err := a.socket.readClaim(ctx, time.Now().Add(time.Millisecond))
		if err != nil {
			return nil, err
		}
		if owner == nil {
			break
		}
	}
	to := a.gatewayMAC
	if a.misses > 0 {
		to = nil
	}
	if err := a.socket.sendRequest(a.kernel.sourceAddr(p.index, a.gw.addr, a.holder.virtualAddrs()), to); err != nil {
		return nil, err
	}
	return a.socket.readClaim(ctx, time.Now().Add(gatewayProbeTimeout))
}

func (a *gatewayProber) miss() {
	if a.misses++; a.misses == maxMisses {
		a.holder.setGatewayReachable(a.gw, false)
	}
}

// setGatewayReachable records whether a gateway responds, and updates the reported status of the virtual IPs
// that check gateways.
func (h *Holder) setGatewayReachable(gw gateway, answers bool) {
	h.log.Info("virtual IP: gateway reachability changed", "gateway", gw.addr, "interface", gw.iface, "reachable", answers)
	h.mu.Lock()
	h.mu.reachableGateways[gw] = answers
	any := make([]bool, len(h.cfgs))
	for i := range h.cfgs {
		for _, text := range h.cfgs[i].Check {
			any[i] = any[i] || h.mu.reachableGateways[gateway{h.cfgs[i].Interface, netip.MustParseAddr(text)}]
		}
	}
	h.mu.Unlock()
	for i := range h.cfgs {
		if len(h.cfgs[i].Check) > 0 {
			h.updateLinks(func(j int) bool { return i == j }, func(l *cluster.Link) { l.Gateway = any[i] })
		}
	}
}
