package watchdog

import (
	"net"
	"sync"
)

// conns are connections that are closed together in the end.
type connSet struct {
	mu struct {
		sync.Mutex
		closed bool
		open   map[*trackedConn]struct{}
	}
}

// tracked is a connection that knows the set it is in.
type trackedConn struct {
	net.Conn
	set *connSet
}

// add remembers c until it is closed. It returns nil, and has closed c, after close
// or when there are too many.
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

// Close implements net.Conn.
func (t *trackedConn) Close() error {
	t.set.mu.Lock()
	delete(t.set.mu.open, t)
	t.set.mu.Unlock()
	return t.Conn.Close()
}
