package halfopen

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
)

// Listener gives each connection that it accepts a slot of its Limiter.
type Listener struct {
	net.Listener
	limiter  *Limiter
	admitted chan struct{} // has one element for each open connection that TryAdmit has let in
	closed   context.Context
	close    context.CancelFunc
}

// Listen bounds the connections that l accepts. Each counts until it is closed or admitted.
func Listen(l net.Listener, limits Limits) *Listener {
	b := &Listener{Listener: l, limiter: New(limits), admitted: make(chan struct{}, limits.MaxAdmitted)}
	b.closed, b.close = context.WithCancel(context.Background())
	return b
}

// Accept returns a *Conn as soon as there is a slot for it.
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

// Close closes the listener, and lets Accept end. The connections stay.
func (l *Listener) Close() error {
	l.close()
	return l.Listener.Close()
}

// Conn is a connection that has a slot until it is closed or admitted. It may be closed by its Limiter before.
type Conn struct {
	net.Conn
	slot  *Slot
	spoke atomic.Bool
	left  sync.Once

	admitted chan struct{} // of the Listener
	mu       struct {
		sync.Mutex
		counted, closed bool // counted: it has an element in admitted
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

// Admit gives the slot back: the other end has shown its secret. It may be called again.
func (c *Conn) Admit() { c.left.Do(c.slot.Leave) }

// TryAdmit is Admit for a port that limits its authenticated connections. It reports false if Limits.MaxAdmitted others
// are open; the caller then refuses the client. It may be called again.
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
