package cpulimit

import (
	"context"
	"errors"
)

// ErrLeft means that work was skipped because its client had closed the connection.
var ErrLeft = errors.New("the client has closed its connection")

type clientKey struct{}

// WithClient returns a context for the work of one client. left reports whether the client has closed its connection.
// Any goroutine may call it, and it must not block. If it is nil, the work is never skipped.
func WithClient(ctx context.Context, left func() bool) context.Context {
	return context.WithValue(ctx, clientKey{}, left)
}

func hasLeft(ctx context.Context) bool {
	left, _ := ctx.Value(clientKey{}).(func() bool)
	return left != nil && left()
}

// Wait takes a slot of a semaphore by sending to it. It fails only if it has to wait, and ctx ends or its client has left
// by the end of the wait.
func Wait(ctx context.Context, slots chan struct{}) error {
	select {
	case slots <- struct{}{}:
		return nil
	default:
	}
	select {
	case slots <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if hasLeft(ctx) {
		<-slots
		return ErrLeft
	}
	return nil
}
