package admission

import (
	"context"
	"errors"
	"slices"
	"syscall"
)

// SetReadOnlyPort opens, moves or, if address is empty, closes the port for read-only sessions. Clients that
// are already connected are not affected. If it returns an error, the previous port is still open.
func (a *Admitter) SetReadOnlyPort(ctx context.Context, address string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	old := a.mu.readOnly
	if address == old || !a.mu.open {
		a.mu.readOnly = address
		return nil
	}
	err := a.replaceReadOnly(ctx, address)
	if errors.Is(err, syscall.EADDRINUSE) && old != "" && portOf(old) == portOf(address) {
		// The two addresses overlap, as a wildcard does with any other, so the old one must be closed first.
		_ = a.replaceReadOnly(ctx, "") // closing cannot fail
		if err = a.replaceReadOnly(ctx, address); err != nil {
			err = errors.Join(err, a.replaceReadOnly(ctx, old))
		}
	}
	return err
}

// replaceReadOnly opens the listeners for address, and closes the previous listeners for read-only sessions if
// that succeeds. a.mu must be held.
func (a *Admitter) replaceReadOnly(ctx context.Context, address string) (err error) {
	var opened []*listener
	if address != "" {
		opened, _, err = listenTCP(ctx, address, a.rules.Load().Keepalive, true)
	}
	if err == nil && a.mu.accept != nil {
		err = a.mu.accept(opened)
	}
	if err != nil {
		closeAll(opened)
		return err
	}
	first := slices.IndexFunc(a.mu.listeners, func(l *listener) bool { return l.readOnly })
	if first < 0 {
		first = len(a.mu.listeners)
	}
	closeAll(a.mu.listeners[first:])
	a.mu.listeners, a.mu.readOnly = append(a.mu.listeners[:first], opened...), address
	return nil
}
