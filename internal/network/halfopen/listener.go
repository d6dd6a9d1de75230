package halfopen

import (
	"context"
	"net"
	"sync"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
)

// Listener is a net.Listener that takes a Limiter slot for each connection that it accepts.
type Listener struct {
	net.Listener
	limiter  *Limiter
	limits   Limits
	admitted atomic.Int64 // number of open connections that passed TryAdmit
	closed   context.Context
	close    context.CancelFunc
}

// Listen returns a Listener that limits the half-open connections accepted by l. A connection holds its slot
// until it is closed or admitted. The limits shrink to the port's share of the process's file descriptors.
func Listen(l net.Listener, limits Limits) *Listener {
	b := &Listener{Listener: l, limiter: New(limits), limits: limits}
	b.closed, b.close = context.WithCancel(context.Background())
	return b
}

// currentLimits returns the limits, reduced in proportion if they exceed the port's share of the file descriptors.
func (l *Listener) currentLimits() Limits {
	limits, share := l.limits, exhaustion.DescriptorBudget().ForPort()
	if total := limits.Max + limits.MaxAdmitted; total > share {
		limits.Max = max(limits.Max*share/total, 1)
		limits.MaxAdmitted = min(limits.MaxAdmitted, max(share-limits.Max, 1))
	}
	return limits
}

// Accept waits for a connection and for a free slot, and returns a *Conn.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		l.limiter.Resize(l.currentLimits())
		c := &Conn{Conn: conn, listener: l}
		c.slot = l.limiter.NewSlot(AddrOf(conn.RemoteAddr()), func(error) { _ = conn.Close() })
		if l.limiter.Enter(l.closed, c.slot) == nil {
			return c, nil
		}
		_ = c.Close()
	}
}

// Close closes the listener and unblocks Accept. Connections that Accept has returned stay open.
func (l *Listener) Close() error {
	l.close()
	return l.Listener.Close()
}

// Conn is a connection that holds a slot until it is closed or admitted. If the Limiter evicts it before
// then, the connection is closed.
type Conn struct {
	net.Conn
	slot        *Slot
	spoke       atomic.Bool
	releaseOnce sync.Once

	listener *Listener
	mu       struct {
		sync.Mutex
		counted, closed bool // counted is true if TryAdmit has succeeded
	}
}

// Read implements net.Conn.
func (c *Conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && !c.spoke.Load() && c.spoke.CompareAndSwap(false, true) {
		c.slot.Spoke()
	}
	return n, err
}

// Admit releases the slot. Call it when the client has authenticated. Further calls do nothing.
func (c *Conn) Admit() { c.releaseOnce.Do(c.slot.Leave) }

// TryAdmit is like Admit, for a port that also limits its authenticated connections. It reports false if
// Limits.MaxAdmitted other connections are open, and the caller must then refuse the client. It may be called
// more than once.
func (c *Conn) TryAdmit() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mu.counted && !c.mu.closed {
		if c.mu.counted = c.listener.admitted.Add(1) <= int64(c.listener.currentLimits().MaxAdmitted); c.mu.counted {
			c.Admit()
		} else {
			c.listener.admitted.Add(-1)
		}
	}
	return c.mu.counted
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.mu.Lock()
	if c.mu.counted && !c.mu.closed {
		c.listener.admitted.Add(-1)
	}
	c.mu.closed = true
	c.mu.Unlock()
	err := c.Conn.Close()
	c.Admit()
	return err
}
