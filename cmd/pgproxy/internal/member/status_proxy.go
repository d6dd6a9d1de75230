package member

import (
	"bufio"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/pires/go-proxyproto"

	"github.com/pgproxy/pgproxy/internal/network/halfopen"
)

// isBalancer reports whether an address is in listen.proxy_protocol.
func (m *member) isBalancer(from netip.Addr) bool {
	networks, _ := m.running().Listen.ProxyProtocol.Parse() // the running configuration is valid
	return slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Contains(from.Unmap().WithZone("")) })
}

// readProxyHeader consumes a PROXY header if conn begins with one, and returns the rest of the stream. It closes
// conn if the header is invalid. Some load balancers send the header in health checks, and others do not.
//
// client is the address in the header, if any. The client of a balancer that sends no header could forge one.
func readProxyHeader(conn net.Conn) (_ net.Conn, client netip.Addr) {
	r := bufio.NewReader(conn)
	header, err := proxyproto.Read(r)
	if err != nil && !errors.Is(err, proxyproto.ErrNoProxyProtocol) {
		_ = conn.Close()
		return conn, client
	}
	if err == nil && header.Command.IsProxy() && header.SourceAddr != nil {
		client = halfopen.AddrOf(header.SourceAddr)
	}
	rest, _ := r.Peek(r.Buffered()) // cannot fail
	return &prefixConn{conn, rest}, client
}
