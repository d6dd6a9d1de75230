package watchdog

import (
	"net"
	"sync"
)

// connSet tracks open connections so that they can all be closed at shutdown.
type connSet struct {
	mu struct {
		sync.Mutex
		closed bool
		open   map[*trackedConn]struct{}
	}
}

// trackedConn is a connection that removes itself from its connSet when it is closed.
type trackedConn struct {
	net.Conn
	set *connSet
}

// add returns a wrapper for c that stays in the set until it is closed. If the set is closed or full, add
// closes c and returns nil.
func (s *connSet) add(c net.Conn) net.Conn {
	t := &trackedConn{Conn: c, set: s}
	s.mu.Lock()
	refused := s.mu.closed || len(s.mu.open) >= maxConnections
	if !refused {
		if s.mu.open == nil {
			s.mu.open = map[*trackedConn]struct{}{}
		}
		s.mu.open[t] = struct{}{}
	}
	s.mu.Unlock()
	if refused {
		c.Close()
		return nil
	}
	return t
}

func (s *connSet) close() {
	s.mu.Lock()
	s.mu.closed = true
	all := s.mu.open
	s.mu.open = nil
	s.mu.Unlock()
	for t := range all {
		t.Conn.Close()
	}
}

// abort closes the connections that are in the set now. Unlike close, it still admits new ones.
func (s *connSet) abort() {
	s.mu.Lock()
	all := s.mu.open
	s.mu.open = nil
	s.mu.Unlock()
	for t := range all {
		abortConn(t.Conn)
	}
}

func (s *connSet) empty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.mu.open) == 0
}

// abortConn closes c and discards its unsent data. The kernel would otherwise deliver an abandoned request when
// the network returns, even minutes later.
func abortConn(c net.Conn) {
	if tcp, ok := c.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // fails only if c is already closed
	}
	c.Close()
}

// Close implements net.Conn.
func (t *trackedConn) Close() error {
	t.set.mu.Lock()
	delete(t.set.mu.open, t)
	t.set.mu.Unlock()
	return t.Conn.Close()
}
