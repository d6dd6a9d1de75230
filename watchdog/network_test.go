package watchdog

import (
	"cmp"
	"context"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
)

// network is an in-memory network. Real sockets cannot be used, because time does not advance in a
// testing/synctest bubble while a goroutine reads from one. The network has no loss. Like TCP, it
// holds back data on a cut link until the link heals.
type network struct {
	off sync.Map // has the addresses of hosts that do not even refuse a connection

	mu      sync.Mutex
	ports   map[string]port  // by address
	aliases map[string]alias // by address
	streams []*stream
	cuts    map[[2]string]bool // keyed by source and destination host
	limits  map[string]int     // size of the largest write that passes to or from a host; see limit
	latency time.Duration      // in each direction; set it before the first connection
}

type port struct {
	*connQueue
	host string
}

func newNetwork() *network {
	return &network{ports: map[string]port{}, aliases: map[string]alias{}, cuts: map[[2]string]bool{}}
}

// listener returns a replacement for net.ListenConfig.Listen on the given host.
func (n *network) listener(host string) func(context.Context, string, string) (net.Listener, error) {
	return func(_ context.Context, _, hostport string) (net.Listener, error) {
		n.mu.Lock()
		defer n.mu.Unlock()
		p := port{newConnQueue(raftAddr(hostport)), host}
		n.ports[hostport] = p
		return p, nil
	}
}

// alias makes a further address lead to the port at hostport. The address is on the named network, whose links
// are between hosts with that prefix.
func (n *network) alias(address, hostport, prefix string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.aliases[address] = alias{hostport, prefix}
}

type alias struct{ hostport, prefix string }

// dialer returns a replacement for net.Dialer.DialContext on the given host.
func (n *network) dialer(host string) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, _, hostport string) (net.Conn, error) {
		if _, off := n.off.Load(hostport); off {
			return nil, syscall.EHOSTUNREACH
		}
		if n.latency > 0 {
			if sleep.For(ctx, 2*n.latency); ctx.Err() != nil { // TCP's handshake
				return nil, ctx.Err()
			}
		}
		n.mu.Lock()
		a := n.aliases[hostport]
		p, open := n.ports[cmp.Or(a.hostport, hostport)]
		there, back := n.stream(a.prefix+host, a.prefix+p.host), n.stream(a.prefix+p.host, a.prefix+host)
		n.mu.Unlock()
		if !open || !p.push(ctx, &memoryConn{there, back, raftAddr(hostport), raftAddr(host)}) {
			return nil, syscall.ECONNREFUSED
		}
		return &memoryConn{back, there, raftAddr(host), raftAddr(hostport)}, nil
	}
}

// cut cuts the link between two hosts in both directions.
func (n *network) cut(a, b string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cuts[[2]string{a, b}], n.cuts[[2]string{b, a}] = true, true
}

// cutOneWay holds back the data from one host to another.
func (n *network) cutOneWay(from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cuts[[2]string{from, to}] = true
}

// limit makes each connection to or from the hosts stall for good at its first write of more than size bytes.
func (n *network) limit(size int, hosts ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.limits = map[string]int{}
	for _, host := range hosts {
		n.limits[host] = size
	}
}

// heal restores all links and delivers the data that was held back.
func (n *network) heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.cuts)
	for _, s := range n.streams {
		s.changed.Broadcast()
	}
}

// healBetween restores the link between two hosts.
func (n *network) healBetween(a, b string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cuts[[2]string{a, b}], n.cuts[[2]string{b, a}] = false, false
	for _, s := range n.streams {
		s.changed.Broadcast()
	}
}

// healExcept restores all links but the one between two hosts, which it cuts.
func (n *network) healExcept(a, b string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cuts = map[[2]string]bool{{a, b}: true, {b, a}: true}
	for _, s := range n.streams {
		s.changed.Broadcast()
	}
}

// stream is one direction of a connection. The network's lock guards it.
type stream struct {
	network  *network
	link     [2]string // source and destination host
	changed  *sync.Cond
	data     []byte
	underway []byte // sent less than the latency ago
	ended    bool   // closed by the sender
	closed   bool   // closed by the receiver
	stalled  bool   // see network.limit
	deadline time.Time
	expiry   *time.Timer
}

func (n *network) stream(from, to string) *stream {
	s := &stream{network: n, link: [2]string{from, to}, changed: sync.NewCond(&n.mu)}
	s.expiry = time.AfterFunc(time.Hour, s.changed.Broadcast)
	s.expiry.Stop()
	n.streams = append(n.streams, s)
	return s
}

// memoryConn is one end of a connection.
type memoryConn struct {
	in, out       *stream
	local, remote raftAddr
}

func (c *memoryConn) Read(b []byte) (int, error) {
	s := c.in
	s.network.mu.Lock()
	defer s.network.mu.Unlock()
	for {
		switch {
		case s.closed:
			return 0, net.ErrClosed
		case !s.deadline.IsZero() && !time.Now().Before(s.deadline):
			return 0, os.ErrDeadlineExceeded
		case s.network.cuts[s.link]:
		case len(s.data) > 0:
			n := copy(b, s.data)
			s.data = s.data[n:]
			return n, nil
		case s.ended && len(s.underway) == 0:
			return 0, io.EOF
		}
		s.changed.Wait()
	}
}

// Write never blocks, because the buffer is unlimited.
func (c *memoryConn) Write(b []byte) (int, error) {
	s := c.out
	s.network.mu.Lock()
	defer s.network.mu.Unlock()
	if s.ended {
		return 0, net.ErrClosed
	}
	size := len(b)
	limit := max(s.network.limits[s.link[0]], s.network.limits[s.link[1]])
	if s.stalled = s.stalled || limit > 0 && size > limit; s.stalled {
		return size, nil
	}
	s.underway = append(s.underway, b...)
	if s.network.latency == 0 {
		s.arrive(size)
		return size, nil
	}
	time.AfterFunc(s.network.latency, func() {
		s.network.mu.Lock()
		defer s.network.mu.Unlock()
		s.arrive(size)
	})
	return size, nil
}

// arrive passes the oldest bytes that are underway to the receiver.
func (s *stream) arrive(size int) {
	s.data, s.underway = append(s.data, s.underway[:size]...), s.underway[size:]
	s.changed.Broadcast()
}

func (c *memoryConn) Close() error {
	c.in.network.mu.Lock()
	defer c.in.network.mu.Unlock()
	c.in.closed, c.out.ended = true, true
	c.in.changed.Broadcast()
	c.out.changed.Broadcast()
	return nil
}

func (c *memoryConn) SetReadDeadline(t time.Time) error {
	c.in.network.mu.Lock()
	defer c.in.network.mu.Unlock()
	c.in.deadline = t
	c.in.expiry.Stop()
	if !t.IsZero() {
		c.in.expiry.Reset(time.Until(t))
	}
	c.in.changed.Broadcast()
	return nil
}

// relabel adds a prefix to the host names of this connection, so that a test can cut it separately.
func (c *memoryConn) relabel(prefix string) {
	c.in.network.mu.Lock()
	defer c.in.network.mu.Unlock()
	for _, s := range []*stream{c.in, c.out} {
		s.link = [2]string{prefix + s.link[0], prefix + s.link[1]}
	}
}

func (c *memoryConn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *memoryConn) SetWriteDeadline(time.Time) error { return nil }
func (c *memoryConn) LocalAddr() net.Addr              { return c.local }
func (c *memoryConn) RemoteAddr() net.Addr             { return c.remote }
