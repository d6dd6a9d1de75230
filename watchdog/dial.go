package watchdog

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/joining/identity"
)

// maxDialDelay is how long an attempt to connect may take before the member's next address is tried too.
const maxDialDelay = 50 * time.Millisecond

// dial opens a TLS connection to a member, for requests that may be sent twice. See dialAny.
func (w *Watchdog) dial(ctx context.Context, member, hostport, protocol string) (net.Conn, error) {
	return w.dialAny(ctx, member, hostport, protocol, func(k *link) *connSet { return &k.repeatable })
}

// dialUnrepeatable is like dial, but for requests that must not be sent twice.
func (w *Watchdog) dialUnrepeatable(ctx context.Context, member, hostport, protocol string) (net.Conn, error) {
	return w.dialAny(ctx, member, hostport, protocol, func(k *link) *connSet { return &k.unrepeatable })
}

// dialAny tries the member's addresses from the configuration file, and then hostport, which comes from the
// Raft configuration or from an operator. The attempts overlap, as in RFC 8305. It returns the first connection
// on which that member completes the TLS handshake, and records it in the given set of its link.
func (w *Watchdog) dialAny(ctx context.Context, member, hostport, protocol string, set func(*link) *connSet) (net.Conn, error) {
	ways := w.links.to(member)
	if hostport != "" && !slices.ContainsFunc(ways, func(k *link) bool { return k.address == hostport }) {
		ways = append(ways, &link{address: hostport})
	}
	if w.deps.Identity == nil || len(ways) == 0 {
		return nil, errors.New("this member is standalone")
	}
	type result struct {
		conn *tls.Conn
		err  error
	}
	results := make(chan result, len(ways))
	ctx, cancel := context.WithCancel(ctx)
	running := 0
	defer func() {
		cancel()
		for range running {
			if r := <-results; r.err == nil {
				r.conn.NetConn().Close()
			}
		}
	}()
	var errs []error
	for len(ways) > 0 || running > 0 {
		var next <-chan time.Time
		if len(ways) > 0 {
			k := ways[0]
			ways, next = ways[1:], time.After(min(maxDialDelay, w.timers.Heartbeat()/4))
			running++
			go func() { // ends with ctx at the latest
				c, err := w.connect(ctx, member, k.address, protocol, set(k))
				results <- result{c, err}
			}()
		}
		select {
		case <-next:
		case r := <-results:
			if running--; r.err == nil {
				return r.conn, nil
			}
			errs = append(errs, r.err)
		}
	}
	err := errs[0]
	for _, more := range errs[1:] {
		err = fmt.Errorf("%w; %w", err, more) // errors.Join would produce several lines
	}
	return nil, err
}

// wrongMemberError is returned if an address leads to another member than the expected one.
type wrongMemberError struct{ address, name string }

// Error implements error.
func (e *wrongMemberError) Error() string {
	return fmt.Sprintf("the member at %s is named %s", e.address, e.name)
}

// limitRetransmission makes the kernel give a Raft request up when Raft does. After a silence, it would otherwise deliver
// the heartbeat of a leader that has stepped down, which delays the election.
func limitRetransmission(c *net.TCPConn) {
	if raw, err := c.SyscallConn(); err == nil { // these calls fail only if c is closed
		_ = raw.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(raftTimeout.Milliseconds()))
		})
	}
}

// connect opens a TLS connection to one address, and verifies that it leads to the given member. If set is not
// nil, the connection is in that set until it is closed.
func (w *Watchdog) connect(ctx context.Context, member, address, protocol string, set *connSet) (*tls.Conn, error) {
	conn, err := w.dialLink(ctx, address)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", member, err)
	}
	if tcp, ok := conn.(*net.TCPConn); ok && protocol == protocolRaft {
		limitRetransmission(tcp)
	}
	if set != nil {
		if conn = set.add(conn); conn == nil {
			return nil, fmt.Errorf("connect to %s at %s: too many connections", member, address)
		}
	}
	return w.handshake(ctx, conn, member, address, protocol)
}

// handshake secures a connection to an address, and verifies that it leads to the given member. It closes conn if that fails.
func (w *Watchdog) handshake(ctx context.Context, conn net.Conn, member, address, protocol string) (*tls.Conn, error) {
	c := tls.Client(conn, w.deps.Identity.ClientTLS(protocol))
	if err := c.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, fmt.Errorf("connect to %s at %s: %w", member, address, err)
	}
	if name := identity.Peer(c.ConnectionState()); name != member {
		conn.Close()
		return nil, fmt.Errorf("connect to %s: %w", member, &wrongMemberError{address, name})
	}
	return c, nil
}
