package netpoll

import "slices"

// Registered returns the connections that are registered with the loop now. Any goroutine may call it.
func (l *Loop) Registered() []*Conn {
	l.mu.Lock()
	all := slices.Clone(l.mu.conns)
	l.mu.Unlock()
	return slices.DeleteFunc(all, func(c *Conn) bool { return c == nil })
}
