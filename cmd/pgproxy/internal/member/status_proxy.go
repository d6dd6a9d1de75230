package member

import (
	"bufio"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/pires/go-proxyproto"
)

// isBalancer reports whether an address is in listen.proxy_protocol.
func (m *member) isBalancer(from netip.Addr) bool {
	networks, _ := m.running().Listen.ProxyProtocol.Parse() // the running configuration is valid
	return slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Contains(from.Unmap().WithZone("")) })
}

// skipProxyHeader consumes a PROXY header if conn begins with one, and returns the rest of the stream. It closes
// conn if the header is invalid. Some load balancers send the header in health checks, and others do not.
//
// The address in the header is ignored, because the client of a balancer that sends no header could forge one.
func skipProxyHeader(conn net.Conn) net.Conn {
	r := bufio.NewReader(conn)
	if _, err := proxyproto.Read(r); err != nil && !errors.Is(err, proxyproto.ErrNoProxyProtocol) {
		_ = conn.Close()
		return conn
	}
	rest, _ := r.Peek(r.Buffered()) // cannot fail
	return &prefixConn{conn, rest}
}
