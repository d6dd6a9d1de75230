package pool

import (
	"context"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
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

// TolerantLease is a Lease whose expiry suspends the traffic with the primary for a while, instead of ending it.
type TolerantLease interface {
	Lease
	// Kept returns how much longer connections to the backend may stay open. It is never less than Left.
	Kept(backend string) time.Duration
	// Tenure returns a number that stays the same only while one primary stays in office.
	Tenure() uint64
}

// strictLease makes a Lease a TolerantLease that tolerates nothing.
type strictLease struct{ Lease }

func (l strictLease) Kept(backend string) time.Duration { return l.Left(backend) }
func (strictLease) Tenure() uint64                      { return 0 }

// TermStatus says what the connections of a PrimaryTerm may do.
type TermStatus uint8

// These are the values of TermStatus.
const (
	TermValid     TermStatus = iota // data may pass
	TermSuspended                   // no data may pass, but the lease may still return
	TermOver                        // the connections must be closed, and their responses discarded
)

// PrimaryTerm is a period in which this member may use one server as the primary. It lasts while the cluster
// state names that server, on the same timeline, and the member holds or awaits a lease. Every connection to the
// primary belongs to a term and is closed when the term ends.
//
// If the lease expires and is renewed before the expiry is noticed, the term continues, because the server
// was the primary throughout.
type PrimaryTerm struct {
	backend  string
	timeline uint32
	cluster  Cluster
	lease    TolerantLease
	tenure   uint64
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
	lease, ok := l.(TolerantLease)
	if !ok {
		lease = strictLease{l}
	}
	t := &PrimaryTerm{backend: backend, timeline: timeline, cluster: c, lease: lease, tenure: lease.Tenure()}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.mu.conns = make(map[io.Closer]struct{})
	return t
}

// Valid reports whether data may pass now.
func (t *PrimaryTerm) Valid() bool { return t.Status() == TermValid }

// Status checks the cluster state, and compares the lease with a fresh reading of the monotonic clock. A nil term,
// which stands for a standby, is valid.
func (t *PrimaryTerm) Status() TermStatus {
	if t == nil {
		return TermValid
	}
	if s := t.cluster.State(); t.ended.Load() || s.Primary != t.backend || s.Timeline != t.timeline {
		return TermOver
	}
	// Read the tenure after the lease, which may otherwise be one from after a barrier.
	switch leased := t.lease.Left(t.backend) > 0; {
	case t.lease.Tenure() != t.tenure:
	case leased:
		return TermValid
	case t.lease.Kept(t.backend) > 0:
		return TermSuspended
	}
	return TermOver
}

// Await blocks while the term is suspended, or until ctx ends.
func (t *PrimaryTerm) Await(ctx context.Context) {
	for changed := t.lease.Changed(); ctx.Err() == nil && t.Status() == TermSuspended; changed = t.lease.Changed() {
		select {
		case <-changed:
		case <-t.ctx.Done():
		case <-ctx.Done():
		}
	}
}

// remaining returns the time until the status changes unless the lease is renewed.
func (t *PrimaryTerm) remaining() time.Duration {
	if left := t.lease.Left(t.backend); left > 0 {
		return left
	}
	return t.lease.Kept(t.backend)
}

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
		c.closed.Store(true)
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
