package netlab

import (
	"fmt"
	"net"
	"net/netip"
	"strings"

	"github.com/vishvananda/netlink"
)

// Site is an Ethernet segment of its own. Its hosts reach those of the lab's other sites through a gateway, after
// RoundTrip.
type Site struct {
	lab     *Lab
	router  *router
	bridge  string
	gateway netip.Prefix
}

// AddSite creates a site whose gateway has the given IPv4 address, such as 10.77.1.1/24.
func (l *Lab) AddSite(gateway string) (*Site, error) {
	address, err := netip.ParsePrefix(gateway)
	if err != nil || !address.Addr().Is4() {
		return nil, fmt.Errorf("add site: %q is not an IPv4 address with a prefix length", gateway)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.router == nil {
		if l.mu.router, err = startRouter(l.namespace(switchName)); err != nil {
			return nil, err
		}
	}
	ip := address.Addr().AsSlice()
	s := &Site{lab: l, router: l.mu.router, bridge: fmt.Sprintf("br%x", ip), gateway: address}
	err = inNamespace(l.namespace(switchName), func() error {
		// Without an Ethernet address of its own, a bridge borrows that of a port, and changes it when the port is cut.
		br := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: s.bridge, HardwareAddr: append(net.HardwareAddr{2, 0}, ip...)}}
		if err := netlink.LinkAdd(br); err != nil {
			return fmt.Errorf("make bridge: %w", err)
		}
		if err := configure(s.bridge, []string{gateway}); err != nil {
			return err
		}
		return divert(s.bridge)
	})
	if err != nil {
		return nil, fmt.Errorf("add site %s: %w", gateway, err)
	}
	return s, nil
}

// Add is like Lab.Add, but connects the host to the site and gives it a default route. It takes exactly one address.
func (s *Site) Add(name string, addresses ...string) (*Host, error) {
	address := strings.Join(addresses, ",")
	prefix, err := netip.ParsePrefix(address)
	if err != nil || !s.gateway.Contains(prefix.Addr()) {
		return nil, fmt.Errorf("add host %s: %q is not one address in %s", name, address, s.gateway.Masked())
	}
	h, err := s.lab.add(&Host{Name: name, lab: s.lab, site: s, ip: prefix.Addr()}, addresses)
	if err != nil {
		return nil, err
	}
	if err := h.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: s.gateway.Addr().AsSlice()}) }); err != nil {
		return nil, fmt.Errorf("add default route of host %s: %w", name, err)
	}
	return h, h.Do(func() error { return writeSysctl("net/ipv4/tcp_rmem", receiveBuffers) })
}

// Isolate silently drops all packets between the site and the other sites. Its hosts still reach each other and
// their gateway.
func (s *Site) Isolate() { s.router.isolate(s.gateway, true) }

// Reconnect undoes Isolate.
func (s *Site) Reconnect() { s.router.isolate(s.gateway, false) }
