package pool

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Lease is this member's time-limited permission to use a server as the primary. Without it, the member must
// neither send data to the primary nor pass on its responses (rule S1 in docs/dev/safety.md).
type Lease interface {
	// Left returns the remaining time of the lease, based on a fresh clock reading. The result is zero or
	// negative if there is no lease. It is called for every write to the primary and every response from it.
	Left(backend string) time.Duration
	// Changed returns a channel that is closed when a lease is gained or lost. Expiry is not signaled and
	// must be detected with Left.
	Changed() <-chan struct{}
}

// PrimaryTerm is a period in which this member may use one server as the primary. It lasts while the cluster
// state names that server, on the same timeline, and the member holds a lease. Every connection to the
// primary belongs to a term and is closed when the term ends.
//
// If the lease expires and is renewed before the expiry is noticed, the term continues, because the server
// was the primary throughout.
type PrimaryTerm struct {
	backend  string
	timeline uint32
	cluster  Cluster
	lease    Lease
	ended    atomic.Bool
	// expired is true if the term ended although the server is still the primary. It is set before end is
	// called.
	expired  bool
	reported sync.Once // ensures that the end of the term is logged once
	// ctx is canceled when the term ends. This aborts connection attempts to the former primary.
	ctx    context.Context
	cancel context.CancelFunc

	mu struct {
		sync.Mutex
		conns map[io.Closer]struct{} // open connections; none is added after ended is set
	}
}

// NewPrimaryTerm starts a term for the given primary and timeline.
func NewPrimaryTerm(backend string, timeline uint32, c Cluster, l Lease) *PrimaryTerm {
	t := &PrimaryTerm{backend: backend, timeline: timeline, cluster: c, lease: l}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.mu.conns = make(map[io.Closer]struct{})
	return t
}

// Valid reports whether the term is still in effect. It checks the cluster state, and compares the lease with
// a fresh reading of the monotonic clock.
func (t *PrimaryTerm) Valid() bool {
	if t.ended.Load() {
		return false
	}
	if s := t.cluster.State(); s.Primary != t.backend || s.Timeline != t.timeline {
		return false
	}
	return t.remaining() > 0
}

// remaining returns the time until the lease expires unless it is renewed.
func (t *PrimaryTerm) remaining() time.Duration { return t.lease.Left(t.backend) }

// Within returns a child of ctx that is canceled with ErrNoLease when the term ends, and a function that
// releases its resources. If t is nil, it returns ctx.
func (t *PrimaryTerm) Within(ctx context.Context) (context.Context, func()) {
	if t == nil {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(t.ctx, func() { cancel(ErrNoLease) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// Guard adds raw to the term and wraps it so that reads and writes check the lease. If the term has ended, it
// closes raw and returns ErrNoLease.
func (t *PrimaryTerm) Guard(raw net.Conn) (net.Conn, error) {
	c := &fencedConn{Conn: raw, PrimaryTerm: t}
	c.close = sync.OnceValue(func() error {
		err := raw.Close() // waits for any write in progress (see internal/poll)
		t.Leave(c)
		return err
	})
	if !t.Enter(c) {
		_ = raw.Close()
		return nil, ErrNoLease
	}
	return c, nil
}

// Enter registers an open connection with the term. It returns false if the term has ended. The connection
// must call Leave when it is closed, and its Close method must not return while a write is in progress.
func (t *PrimaryTerm) Enter(c io.Closer) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended.Load() {
		return false
	}
	t.mu.conns[c] = struct{}{}
	return true
}

// Leave unregisters a connection that was registered with Enter.
func (t *PrimaryTerm) Leave(c io.Closer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.mu.conns, c)
}

// end closes all connections of the term. When it returns, none is open or has a write in progress, even if
// another goroutine was closing it concurrently.
func (t *PrimaryTerm) end() {
	t.mu.Lock()
	t.ended.Store(true)
	t.cancel()
	conns := slices.Collect(maps.Keys(t.mu.conns))
	t.mu.Unlock()
	for _, c := range conns {
		_ = Abandon(c) // the connection is unusable whether or not closing fails
	}
}

// logEnd logs the end of the term. Only the first call has an effect.
func (t *PrimaryTerm) logEnd(log *slog.Logger) {
	t.reported.Do(func() {
		if t.expired {
			log.Warn("lease of the primary has run out", "backend", t.backend, "timeline", t.timeline)
		} else {
			log.Info("connections to the old primary closed", "backend", t.backend, "timeline", t.timeline)
		}
	})
}

// fencedConn is a TCP or Unix connection to the primary that works only while its term is valid. TLS is
// layered on top of it, so any data buffered in tls.Conn was received while the lease was held.
type fencedConn struct {
	net.Conn
	PrimaryTerm *PrimaryTerm
	close       func() error // closes the connection once; concurrent callers wait for the first
}

// Write sends b to the primary if the term is still valid. Otherwise it closes the connection. An error alone
// would not be enough: if the lease were renewed before the pool noticed the expiry, the connection would
// stay open and its reader would wait forever for a response.
func (c *fencedConn) Write(b []byte) (int, error) {
	if !c.PrimaryTerm.Valid() {
		_ = Abandon(c)
		return 0, ErrNoLease
	}
	return c.Conn.Write(b)
}

// Read reads from the primary. If the term is no longer valid after the read, it discards the data and
// returns ErrNoLease, because there may be a new primary by now.
func (c *fencedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && !c.PrimaryTerm.Valid() {
		return 0, ErrNoLease
	}
	return n, err
}

// Close closes the connection. When it returns, no write is in progress.
func (c *fencedConn) Close() error { return c.close() }

// CloseWrite shuts down the writing side of the connection, if the lease is held.
func (c *fencedConn) CloseWrite() error {
	if w, ok := c.Conn.(interface{ CloseWrite() error }); ok && c.PrimaryTerm.Valid() {
		return w.CloseWrite()
	}
	return ErrNoLease
}

// SyscallConn returns the raw connection, for a caller that takes over the socket.
func (c *fencedConn) SyscallConn() (syscall.RawConn, error) {
	sc, ok := c.Conn.(syscall.Conn)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	return sc.SyscallConn()
}
