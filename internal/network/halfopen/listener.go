package halfopen

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
)

// Listener is a net.Listener that takes a Limiter slot for each connection that it accepts.
type Listener struct {
	net.Listener
	limiter  *Limiter
	admitted chan struct{} // semaphore with one element for each open connection that passed TryAdmit
	closed   context.Context
	close    context.CancelFunc
}

// Listen returns a Listener that limits the half-open connections accepted by l. A connection holds its slot
// until it is closed or admitted.
func Listen(l net.Listener, limits Limits) *Listener {
	b := &Listener{Listener: l, limiter: New(limits), admitted: make(chan struct{}, limits.MaxAdmitted)}
	b.closed, b.close = context.WithCancel(context.Background())
	return b
}

// Accept waits for a connection and for a free slot, and returns a *Conn.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		c := &Conn{Conn: conn, admitted: l.admitted}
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

	admitted chan struct{} // the Listener's semaphore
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
		select {
		case c.admitted <- struct{}{}:
			c.mu.counted = true
			c.Admit()
		default:
		}
	}
	return c.mu.counted
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.mu.Lock()
	if c.mu.counted && !c.mu.closed {
		<-c.admitted
	}
	c.mu.closed = true
	c.mu.Unlock()
	err := c.Conn.Close()
	c.Admit()
	return err
}
