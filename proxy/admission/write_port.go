package admission

import (
	"context"
	"errors"
)

// CloseWritePort closes the TCP listeners of listen.address, so that the kernel refuses connections to them. The Unix
// socket, the port for read-only sessions and the connected clients are not affected. It does nothing before Accept.
func (a *Admitter) CloseWritePort() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, l := range a.mu.listeners {
		if a.mu.open && l.acceptor != nil && !l.readOnly && !l.closed && l.Addr().Network() == "tcp" {
			l.acceptor.stop()
			l.closed = true
		}
	}
}

// ReopenWritePort undoes CloseWritePort. After an error, another call opens the listeners that are still closed.
func (a *Admitter) ReopenWritePort(ctx context.Context) (failed error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, l := range a.mu.listeners {
		if !a.mu.open || !l.closed {
			continue
		}
		opened, _, err := listenTCP(ctx, l.Addr().String(), a.rules.Load().Keepalive, false)
		if err == nil {
			err = a.mu.accept(opened)
		}
		if err != nil {
			closeAll(opened)
			failed = errors.Join(failed, err)
			continue
		}
		a.mu.listeners[i] = opened[0]
	}
	return failed
}
