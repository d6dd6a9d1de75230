package backend

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgaddr"
)

const (
	// lookupWait is how long a connection waits for the name server before it uses the last known addresses.
	lookupWait = 200 * time.Millisecond
	// lookupRepeat is the age at which an unanswered lookup is sent again, so that the end of an outage is
	// noticed soon.
	lookupRepeat = time.Second
	// lookupTimeout limits one lookup. It leaves the resolver time to try all of its name servers.
	lookupTimeout = 30 * time.Second
	// rotationMemory is how long an address is remembered after it has left the answers for a name.
	rotationMemory = 10 * time.Minute
)

// hostName resolves the host name of one backend. It looks the name up for every use, so that a changed answer
// applies at once, and falls back to the last answer if the name server is slow or fails. It is safe for
// concurrent use.
type hostName struct {
	host      string
	connector *Connector

	mu struct {
		sync.Mutex
		running *lookup   // latest lookup if it is still running, or nil
		asked   time.Time // start of the latest lookup whose result was recorded
		err     error     // error of that lookup
		// answer is nil if the name has never been resolved or does not exist.
		answer []netip.Addr
		// listed holds when each address was last in an answer. rotates is when an address that had left the
		// answers last came back.
		listed  map[netip.Addr]time.Time
		rotates time.Time
		used    netip.Addr // address to try first, so that all connections reach the same server
	}
}

// lookup is one query to the resolver.
type lookup struct {
	began time.Time
	// patientUntil is when callers that have a last known address stop waiting for the lookup.
	patientUntil time.Time
	done         chan struct{}
}

// lookupHost resolves a host name. It uses a new resolver, because a resolver makes a lookup wait for an unanswered
// one for the same name.
func lookupHost(ctx context.Context, network, host string) ([]netip.Addr, error) {
	return new(net.Resolver).LookupNetIP(ctx, network, host)
}

// nameOf returns the resolver for the host in to, or nil if the host is an IP address or a socket directory.
func (c *Connector) nameOf(to pgaddr.Address) *hostName {
	if _, err := netip.ParseAddr(to.Host); err == nil || to.Network != "tcp" || to.Host == "" {
		return nil
	}
	found, ok := c.names.Load(to.Target)
	if !ok {
		found, _ = c.names.LoadOrStore(to.Target, &hostName{host: to.Host, connector: c})
	}
	return found.(*hostName)
}

// addresses returns the addresses to try, in order.
//
// If standby is true and the answers rotate, as those for a reader endpoint do, the address in use stays first
// although the latest answer lacks it. Following each answer would replace the connections every few seconds.
func (n *hostName) addresses(ctx context.Context, standby bool) ([]netip.Addr, error) {
	l, known := n.lookUp()
	var impatient <-chan time.Time
	if known {
		impatient = time.After(time.Until(l.patientUntil))
	}
	select {
	case <-l.done:
	case <-impatient:
	case <-ctx.Done():
		if !known { // Moved needs the last answer even if its own timeout comes first
			return nil, ctx.Err()
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.answer == nil {
		return nil, n.mu.err
	}
	_, remembered := n.mu.listed[n.mu.used]
	all := slices.DeleteFunc(slices.Clone(n.mu.answer), func(a netip.Addr) bool { return a == n.mu.used })
	if len(all) < len(n.mu.answer) || standby && remembered && time.Since(n.mu.rotates) < rotationMemory {
		all = slices.Insert(all, 0, n.mu.used)
	}
	return all, nil
}

// lookUp returns a lookup that is running, and starts one if necessary. known is true if there is a last answer.
func (n *hostName) lookUp() (l *lookup, known bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if l = n.mu.running; l != nil && time.Since(l.began) < lookupRepeat {
		return l, n.mu.answer != nil
	}
	now := time.Now()
	l = &lookup{began: now, patientUntil: now, done: make(chan struct{})}
	if n.mu.running == nil && n.mu.err == nil { // otherwise the name server is known to be slow or failing
		l.patientUntil = now.Add(lookupWait)
	}
	n.mu.running = l
	go func() {
		defer close(l.done)
		ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
		defer cancel()
		answer, err := n.connector.lookupHost(ctx, "ip", n.host)
		n.record(l, answer, err)
	}()
	return l, n.mu.answer != nil
}

// record stores the result of l, unless that of a later lookup is already stored.
func (n *hostName) record(l *lookup, answer []netip.Addr, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.running == l {
		n.mu.running = nil
	}
	if l.began.Before(n.mu.asked) {
		return
	}
	failed, log := n.mu.err != nil, n.connector.deps.Log
	n.mu.asked, n.mu.err = l.began, err
	if e, ok := errors.AsType[*net.DNSError](err); ok && e.IsNotFound {
		n.mu.answer = nil
	}
	switch {
	case err == nil && failed:
		log.Info("the name of a server resolves again", "host", n.host)
	case err != nil && !failed && n.mu.answer != nil:
		log.Warn("cannot resolve the name of a server; using its last known address", "host", n.host, "error", err)
	}
	if err != nil {
		return
	}
	if n.mu.listed == nil {
		n.mu.listed = make(map[netip.Addr]time.Time)
	}
	maps.DeleteFunc(n.mu.listed, func(_ netip.Addr, at time.Time) bool { return l.began.Sub(at) > rotationMemory })
	var next []netip.Addr
	for _, a := range answer {
		a = a.Unmap()
		if _, earlier := n.mu.listed[a]; earlier && !slices.Contains(n.mu.answer, a) {
			n.mu.rotates = l.began
		}
		n.mu.listed[a], next = l.began, append(next, a)
	}
	n.mu.answer = next
}

func (n *hostName) use(a netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.used = a
}

// dial opens a plain connection to a server. It tries the addresses of a host name in turn, and gives each an
// equal share of the time that ctx has left.
func (c *Connector) dial(ctx context.Context, to pgaddr.Address) (net.Conn, error) {
	n := c.nameOf(to)
	if n == nil {
		return c.deps.Dial(ctx, to.Network, to.Target)
	}
	all, err := n.addresses(ctx, c.servesAsStandby(to))
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: to.Network, Err: err}
	}
	var first error
	for i, a := range all {
		share := loginTimeout
		if deadline, ok := ctx.Deadline(); ok {
			share = time.Until(deadline)
		}
		part, cancel := context.WithTimeout(ctx, share/time.Duration(len(all)-i))
		conn, err := c.deps.Dial(part, to.Network, net.JoinHostPort(a.String(), to.Port))
		cancel()
		if err == nil {
			n.use(a)
			return conn, nil
		}
		if first == nil {
			first = err
		}
	}
	return nil, first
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
	name *hostName
	to   pgaddr.Address
}

// Moved reports whether the host name now resolves to other addresses only.
func (c *namedConn) Moved(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, lookupWait)
	defer cancel()
	all, err := c.name.addresses(ctx, c.name.connector.servesAsStandby(c.to))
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
		return &namedConn{TCPConn: tcp, name: c.nameOf(to), to: to}, nil
	}
	return conn, err
}
