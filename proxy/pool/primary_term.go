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

// Lease is this member's right to hand bytes to a server as the primary (S1).
type Lease interface {
	// Left returns how long that right still lasts, by a fresh reading of the clock; it is
	// not positive when there is none. It is called for every batch and every answer.
	Left(backend string) time.Duration
	// Changed returns a channel that is closed when a lease was gained or lost. That
	// one has run out is for the clock to say.
	Changed() <-chan struct{}
}

// PrimaryTerm is a time in which this member may use one server as the primary: as long
// as the cluster's State names it, on that timeline, and a lease is held. All
// connections to the primary are of a term and are closed with it.
//
// It is not ended by a lease that had run out and is there again before anybody has
// noticed: the server has been the primary all the time.
type PrimaryTerm struct {
	backend  string
	timeline uint32
	cluster  Cluster
	lease    Lease
	ended    atomic.Bool
	expired  bool      // it ended with the lease; written before end is called
	reported sync.Once // its end was logged
	// over ends when ended is set: who still connects is not to wait for a server that
	// is the primary no more.
	over   context.Context
	finish context.CancelFunc

	mu struct {
		sync.Mutex
		conns map[io.Closer]struct{} // open ones; none is added once ended is set
	}
}

func NewPrimaryTerm(backend string, timeline uint32, c Cluster, l Lease) *PrimaryTerm {
	t := &PrimaryTerm{backend: backend, timeline: timeline, cluster: c, lease: l}
	t.over, t.finish = context.WithCancel(context.Background())
	t.mu.conns = make(map[io.Closer]struct{})
	return t
}

// Valid compares the lease with a fresh reading of the monotonic clock.
func (t *PrimaryTerm) Valid() bool {
	if t.ended.Load() {
		return false
	}
	if s := t.cluster.State(); s.Primary != t.backend || s.Timeline != t.timeline {
		return false
	}
	return t.remaining() > 0
}

// remaining is how long the lease still runs, without renewal.
func (t *PrimaryTerm) remaining() time.Duration { return t.lease.Left(t.backend) }

// Within returns a context that ends with the term, too, because of ErrNoLease, and
// what releases it. A nil term has no end.
func (t *PrimaryTerm) Within(ctx context.Context) (context.Context, func()) {
	if t == nil {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(t.over, func() { cancel(ErrNoLease) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// Guard makes a new connection one of the term.
func (t *PrimaryTerm) Guard(raw net.Conn) (net.Conn, error) {
	c := &fencedConn{Conn: raw, PrimaryTerm: t}
	c.close = sync.OnceValue(func() error {
		err := raw.Close() // returns when no write is under way any more (internal/poll)
		t.Leave(c)
		return err
	})
	if !t.Enter(c) {
		_ = raw.Close()
		return nil, ErrNoLease
	}
	return c, nil
}

// Enter notes an open connection, which has to leave when it is closed. It returns false if the term
// has ended. The connection's Close returns when no write is under way.
func (t *PrimaryTerm) Enter(c io.Closer) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended.Load() {
		return false
	}
	t.mu.conns[c] = struct{}{}
	return true
}

func (t *PrimaryTerm) Leave(c io.Closer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.mu.conns, c)
}

// end closes all connections, and returns when none of them is open or written to
// any more, whoever closes it.
func (t *PrimaryTerm) end() {
	t.mu.Lock()
	t.ended.Store(true)
	t.finish()
	conns := slices.Collect(maps.Keys(t.mu.conns))
	t.mu.Unlock()
	for _, c := range conns {
		_ = Abandon(c) // it is of no use, with or without an error
	}
}

// report logs the end, once.
func (t *PrimaryTerm) report(log *slog.Logger) {
	t.reported.Do(func() {
		if t.expired {
			log.Warn("lease of the primary has run out", "backend", t.backend, "timeline", t.timeline)
		} else {
			log.Info("connections to the old primary closed", "backend", t.backend, "timeline", t.timeline)
		}
	})
}

// fencedConn is the TCP or Unix connection to a primary. TLS is above it: what
// tls.Conn has already deciphered was received while the lease was held.
type fencedConn struct {
	net.Conn
	PrimaryTerm *PrimaryTerm
	close       func() error // once; who comes second waits for the first
}

// Write hands bytes to the primary only while the lease is held. Else the connection is
// closed: the lease may be there again before anybody looks, and no answer would ever come.
func (c *fencedConn) Write(b []byte) (int, error) {
	if !c.PrimaryTerm.Valid() {
		_ = Abandon(c)
		return 0, ErrNoLease
	}
	return c.Conn.Write(b)
}

// Read drops what came while the lease was not held: by the time this process looks
// at it, there may be another primary.
func (c *fencedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && !c.PrimaryTerm.Valid() {
		return 0, ErrNoLease
	}
	return n, err
}

// Close closes the connection. When it returns no write is under way.
func (c *fencedConn) Close() error { return c.close() }

// CloseWrite ends the stream to the server.
func (c *fencedConn) CloseWrite() error {
	if w, ok := c.Conn.(interface{ CloseWrite() error }); ok && c.PrimaryTerm.Valid() {
		return w.CloseWrite()
	}
	return ErrNoLease
}

// SyscallConn is for whoever takes the socket over.
func (c *fencedConn) SyscallConn() (syscall.RawConn, error) {
	sc, ok := c.Conn.(syscall.Conn)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	return sc.SyscallConn()
}
