package dialog

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	// QuietWait is how long a command may wait before it says for what.
	QuietWait = 3 * time.Second
	// repeatWait is how often it repeats a reason that has not changed.
	repeatWait = 30 * time.Second
	// reportInterval is how often During checks whether its reason is due.
	reportInterval = 250 * time.Millisecond
	// Forever is the timeout of a wait that grows with the data.
	Forever = 365 * 24 * time.Hour
)

// printerKey is the context key of the function that prints messages for the operator.
type printerKey struct{}

// ReportingWaits returns a context in which long waits print their reasons.
func (d *Dialog) ReportingWaits(ctx context.Context) context.Context {
	return context.WithValue(ctx, printerKey{}, d.Printf)
}

// A Waiter tells the operator why a command waits.
type Waiter struct {
	printf func(format string, args ...any)
	said   string    // the last reason that was printed
	at     time.Time // when it was printed, or when the wait began
}

// NewWaiter begins a wait. The Waiter prints nothing unless ctx comes from Dialog.ReportingWaits.
func NewWaiter(ctx context.Context) *Waiter {
	printf, _ := ctx.Value(printerKey{}).(func(string, ...any))
	return &Waiter{printf: printf, at: time.Now()}
}

// Because prints the current reason if it is due.
func (w *Waiter) Because(reason error) {
	text, _, _ := strings.Cut(reason.Error(), "\n")
	if waited := time.Since(w.at); w.printf != nil && (waited >= repeatWait || waited >= QuietWait && text != w.said) {
		w.printf("      waiting: %s\n", text)
		w.said, w.at = text, time.Now()
	}
}

// During calls f, and reports the reason for as long as that takes.
func During(ctx context.Context, reason string, f func() error) error {
	done := make(chan struct{})
	var reporting sync.WaitGroup
	defer reporting.Wait()
	defer close(done)
	reporting.Go(func() {
		for w := NewWaiter(ctx); ; {
			select {
			case <-done:
				return
			case <-time.After(reportInterval):
				w.Because(errors.New(reason))
			}
		}
	})
	return f()
}

// ErrGaveUp marks a result of a check that ends Await.
var ErrGaveUp = errors.New("not going to be ready")

// Await calls check until it returns nil. After the timeout, it returns the last error of check.
func Await(ctx context.Context, timeout time.Duration, check func(ctx context.Context) error) error {
	deadline, w := time.Now().Add(timeout), NewWaiter(ctx)
	for {
		attempt, cancel := context.WithTimeout(ctx, 10*time.Second)
		err := check(attempt)
		cancel()
		if err == nil || errors.Is(err, ErrGaveUp) {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("still not ready after %s: %w", timeout, err)
		}
		w.Because(err)
		if !sleep.For(ctx, 100*time.Millisecond) {
			return ctx.Err()
		}
	}
}
