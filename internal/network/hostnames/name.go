package hostnames

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
)

const (
	// LookupWait is how long a connection waits for the name server before it uses the last known addresses.
	LookupWait = 200 * time.Millisecond
	// LookupRepeat is the age at which an unanswered lookup is sent again, so that the end of an outage is
	// noticed soon.
	LookupRepeat = time.Second
	// LookupTimeout limits one lookup. It leaves the resolver time to try all of its name servers.
	LookupTimeout = 30 * time.Second
	// RotationMemory is how long an address is remembered after it has left the answers for a name.
	RotationMemory = 10 * time.Minute
	// fileWait replaces LookupWait for a server's address from the file, which can be much older than the last answer.
	fileWait = time.Second
	// dialTimeout limits a Dial whose context has no deadline.
	dialTimeout = 15 * time.Second
)

// Peer is the kind of process behind a name. It determines which earlier addresses may still be used.
type Peer uint8

const (
	// Server has no address while the name server says that its name does not exist.
	Server Peer = iota
	// Standby is like Server. If the answers rotate, as those for a reader endpoint do, the address in use stays first
	// although the latest answer lacks it. Following each answer would replace the connections every few seconds.
	Standby
	// Member proves its identity on each connection, so its last address is safe even if its name has been deleted.
	Member
)

// Name resolves the host name of one host:port. It looks the name up for every use, so that a changed answer
// applies at once, and falls back to the last answer if the name server is slow or fails. It is safe for
// concurrent use.
type Name struct {
	host, port string
	cache      *Cache

	mu struct {
		sync.Mutex
		running      *lookup      // latest lookup if it is still running, or nil
		asked        time.Time    // start of the latest lookup whose result was recorded
		err          error        // error of that lookup
		failingSince time.Time    // start of the first lookup that has failed since the last answer
		answer       []netip.Addr // nil if the name has never been resolved
		fromFile     bool         // answer is from an earlier process, and no lookup has ended yet
		deleted      bool         // the name server has said that the name does not exist, and has given no address since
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

// Addresses returns the addresses to try, in order.
func (n *Name) Addresses(ctx context.Context, peer Peer) ([]netip.Addr, error) {
	l := n.lookUp()
	wait, known := n.patience(l, peer)
	var impatient <-chan time.Time
	if known {
		impatient = time.After(wait)
	}
	select {
	case <-l.done:
	case <-impatient:
	case <-ctx.Done():
		if !known { // the caller gets the last answer even if its own timeout comes first
			return nil, ctx.Err()
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.known(peer) {
		return nil, n.mu.err
	}
	_, remembered := n.mu.listed[n.mu.used]
	all := slices.DeleteFunc(slices.Clone(n.mu.answer), func(a netip.Addr) bool { return a == n.mu.used })
	rotatedOut := peer == Standby && remembered && time.Since(n.mu.rotates) < RotationMemory
	if len(all) < len(n.mu.answer) || rotatedOut {
		all = slices.Insert(all, 0, n.mu.used)
	}
	return all, nil
}

// known reports whether there is a last answer that peer may use. The caller holds n.mu.
func (n *Name) known(peer Peer) bool { return n.mu.answer != nil && (peer == Member || !n.mu.deleted) }

// patience returns how much longer to wait for l. If known is false, there is no address to fall back to.
func (n *Name) patience(l *lookup, peer Peer) (wait time.Duration, known bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	until := l.patientUntil
	if firstLookup := n.mu.fromFile && until.After(l.began); firstLookup && peer != Member {
		until = l.began.Add(fileWait)
	}
	return time.Until(until), n.known(peer)
}

// lookUp returns a lookup that is running, and starts one if necessary.
func (n *Name) lookUp() (l *lookup) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if l = n.mu.running; l != nil && time.Since(l.began) < LookupRepeat {
		return l
	}
	now := time.Now()
	l = &lookup{began: now, patientUntil: now, done: make(chan struct{})}
	if n.mu.running == nil && n.mu.err == nil { // otherwise the name server is known to be slow or failing
		l.patientUntil = now.Add(LookupWait)
	}
	n.mu.running = l
	go func() {
		defer close(l.done)
		ctx, cancel := context.WithTimeout(context.Background(), LookupTimeout)
		defer cancel()
		answer, err := n.cache.Lookup(ctx, "ip", n.host)
		n.record(l, answer, err)
	}()
	return l
}

// record stores the result of l, unless that of a later lookup is already stored.
func (n *Name) record(l *lookup, answer []netip.Addr, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.running == l {
		n.mu.running = nil
	}
	if l.began.Before(n.mu.asked) {
		return
	}
	failed, log := n.mu.err != nil, n.cache.log
	n.mu.asked, n.mu.err, n.mu.fromFile = l.began, err, false
	if notFound(err) {
		n.mu.deleted = true
	}
	switch {
	case err == nil && failed:
		log.Info("a host name resolves again", "host", n.host)
	case err != nil && !failed && n.mu.answer != nil:
		n.mu.failingSince = l.began
		log.Warn("cannot resolve a host name; using its last known address where that is safe", "host", n.host, "error", err)
	}
	if err != nil {
		return
	}
	if n.mu.listed == nil {
		n.mu.listed = make(map[netip.Addr]time.Time)
	}
	maps.DeleteFunc(n.mu.listed, func(_ netip.Addr, at time.Time) bool { return l.began.Sub(at) > RotationMemory })
	var next []netip.Addr
	for _, a := range answer {
		a = a.Unmap()
		if _, earlier := n.mu.listed[a]; earlier && !slices.Contains(n.mu.answer, a) {
			n.mu.rotates = l.began
		}
		n.mu.listed[a], next = l.began, append(next, a)
	}
	n.mu.answer, n.mu.deleted = next, false
}

func (n *Name) use(a netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.used = a
}

// recentAnswer returns the last answer, sorted. It returns nil if the name is no longer looked up.
func (n *Name) recentAnswer() []netip.Addr {
	n.mu.Lock()
	defer n.mu.Unlock()
	if time.Since(n.mu.asked) > forgetAfter {
		return nil
	}
	return slices.SortedFunc(slices.Values(n.mu.answer), netip.Addr.Compare)
}

// unresolved reports whether the name has once resolved and now keeps failing, and since when.
func (n *Name) unresolved() (time.Time, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	confirmed := n.mu.err != nil && n.mu.asked.Sub(n.mu.failingSince) >= confirmAfter
	return n.mu.failingSince, confirmed && n.mu.answer != nil && !exhaustion.Caused(n.mu.err)
}

// DialFunc has the signature of net.Dialer.DialContext.
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// Dial opens a TCP connection with dial. It tries the addresses in turn, and gives each an equal share of the time
// that ctx has left.
func (n *Name) Dial(ctx context.Context, peer Peer, dial DialFunc) (net.Conn, error) {
	all, err := n.Addresses(ctx, peer)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	var first error
	for i, a := range all {
		share := dialTimeout
		if deadline, ok := ctx.Deadline(); ok {
			share = time.Until(deadline)
		}
		part, cancel := context.WithTimeout(ctx, share/time.Duration(len(all)-i))
		conn, err := dial(part, "tcp", net.JoinHostPort(a.String(), n.port))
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
