package backend

import (
	"context"
	"net"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/network/hostnames"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
)

// nameOf returns the resolver for the host in to, or nil if the host is an IP address or a socket directory.
func (c *Connector) nameOf(to pgaddr.Address) *hostnames.Name { return c.deps.Names.Name(to.Target) }

// dial opens a plain connection to a server.
func (c *Connector) dial(ctx context.Context, to pgaddr.Address) (net.Conn, error) {
	if n := c.nameOf(to); n != nil {
		return n.Dial(ctx, c.peerAt(to), c.deps.Dial)
	}
	return c.deps.Dial(ctx, to.Network, to.Target)
}

func (c *Connector) peerAt(to pgaddr.Address) hostnames.Peer {
	if c.servesAsStandby(to) {
		return hostnames.Standby
	}
	return hostnames.Server
}

// servesAsStandby reports whether to is the address of a standby that is up, next to a primary that is up.
// Otherwise it may be a writer endpoint that is about to move.
func (c *Connector) servesAsStandby(to pgaddr.Address) bool {
	if c.deps.State == nil {
		return false
	}
	state := c.deps.State()
	primary := state.Backend(state.Primary)
	return primary != nil && primary.Status == cluster.StatusUp && slices.ContainsFunc(state.Backends, func(b cluster.Backend) bool {
		return b.Address == to.Target && b.Name != state.Primary && b.Role == cluster.RoleStandby && b.Status == cluster.StatusUp
	})
}

// namedConn is a connection to an address that a host name resolved to. It implements pgprobe.Movable.
type namedConn struct {
	*net.TCPConn
	connector *Connector
	to        pgaddr.Address
}

// Moved reports whether the host name now resolves to other addresses only.
func (c *namedConn) Moved(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, hostnames.LookupWait)
	defer cancel()
	all, err := c.connector.nameOf(c.to).Addresses(ctx, c.connector.peerAt(c.to))
	remote, ok := c.RemoteAddr().(*net.TCPAddr)
	return err == nil && ok && !slices.Contains(all, remote.AddrPort().Addr().Unmap())
}

// dialProbe opens a plain connection for health checks. If address has a host name, the result is a *namedConn.
func (c *Connector) dialProbe(ctx context.Context, address string) (net.Conn, error) {
	to, err := pgaddr.Parse(address)
	if err != nil {
		return nil, err
	}
	conn, err := c.dial(ctx, to)
	if tcp, ok := conn.(*net.TCPConn); ok && c.nameOf(to) != nil {
		return &namedConn{TCPConn: tcp, connector: c, to: to}, nil
	}
	return conn, err
}
