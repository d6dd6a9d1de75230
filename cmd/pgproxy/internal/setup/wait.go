package setup

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"
)

const (
	// quietWait is how long a command may wait before it says for what.
	quietWait = 3 * time.Second
	// repeatWait is how often it repeats a reason that has not changed.
	repeatWait = 30 * time.Second
	// forever is the timeout of a wait that grows with the data.
	forever = 365 * 24 * time.Hour
)

// printerKey is the context key of the function that prints messages for the operator.
type printerKey struct{}

// ReportingWaits returns a context in which long waits print their reasons.
func (d *Dialog) ReportingWaits(ctx context.Context) context.Context {
	return context.WithValue(ctx, printerKey{}, d.Printf)
}

// A waiter tells the operator why a command waits.
type waiter struct {
	printf func(format string, args ...any)
	said   string    // the last reason that was printed
	at     time.Time // when it was printed, or when the wait began
}

func newWaiter(ctx context.Context) *waiter {
	printf, _ := ctx.Value(printerKey{}).(func(string, ...any))
	return &waiter{printf: printf, at: time.Now()}
}

// because prints the current reason if it is due.
func (w *waiter) because(reason error) {
	text, _, _ := strings.Cut(reason.Error(), "\n")
	if waited := time.Since(w.at); w.printf != nil && (waited >= repeatWait || waited >= quietWait && text != w.said) {
		w.printf("      waiting: %s\n", text)
		w.said, w.at = text, time.Now()
	}
}

// during calls f, and reports the reason for as long as that takes.
func during(ctx context.Context, reason string, f func() error) error {
	done := make(chan struct{})
	var reporting sync.WaitGroup
	defer reporting.Wait()
	defer close(done)
	reporting.Go(func() {
		for w := newWaiter(ctx); ; {
			select {
			case <-done:
				return
			case <-time.After(watchInterval):
				w.because(errors.New(reason))
			}
		}
	})
	return f()
}

// errGaveUp marks a result of a check that ends Await.
var errGaveUp = errors.New("not going to be ready")

// Await calls check until it returns nil. After the timeout, it returns the last error of check.
func Await(ctx context.Context, timeout time.Duration, check func(ctx context.Context) error) error {
	deadline, w := time.Now().Add(timeout), newWaiter(ctx)
	for {
		attempt, cancel := context.WithTimeout(ctx, 10*time.Second)
		err := check(attempt)
		cancel()
		if err == nil || errors.Is(err, errGaveUp) {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("still not ready after %s: %w", timeout, err)
		}
		w.because(err)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}
	}
}
