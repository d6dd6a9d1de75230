// Package await waits for a state by checking it repeatedly. Tests call [Until] or [True], which fail the test.
// Rigs and programs call [Poll], which returns an error.
//
// A wait that reaches its limit ends with a [late.Error], so the test gets a second try. The package works in a
// synctest bubble, and does not import package testing, because the demo links it.
package await

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/late"
)

// defaultLimit only ends a wait that would never succeed. It is long enough for a busy machine.
const defaultLimit = 3 * time.Minute

// The pause between two checks is a quarter of the time waited so far, within these bounds. A short wait
// therefore ends promptly, and a long one costs little CPU time.
const (
	shortestPause = time.Millisecond
	longestPause  = 50 * time.Millisecond
)

// An Option changes the limit or the pauses of one wait.
type Option func(*options)

type options struct{ limit, shortest, longest time.Duration }

// Limit replaces the default limit of three minutes. Use it if the limit is a promise of the product, or if the
// default is too short.
func Limit(d time.Duration) Option { return func(o *options) { o.limit = d } }

// Every sets a fixed pause between two checks. Use it if the check is expensive or the state is short-lived.
func Every(d time.Duration) Option { return func(o *options) { o.shortest, o.longest = d, d } }

// Stop marks an error of a check as final, so that the wait fails at once. Use it if the state can no longer be
// reached, for example because a process has exited.
func Stop(err error) error { return stopError{err} }

type stopError struct{ error }

func (e stopError) Unwrap() error { return e.error }

// Poll calls check until it returns nil, and fails if the limit expires, ctx ends, or check returns an error
// from [Stop]. The error contains the last result of check, and what, which completes the phrase "wait until".
//
// The context of check ends when Poll returns, so check must not use it for anything that outlives the wait.
func Poll(ctx context.Context, what string, check func(context.Context) error, opts ...Option) error {
	o := options{defaultLimit, shortestPause, longestPause}
	for _, set := range opts {
		set(&o)
	}
	return late.Within(ctx, o.limit, func(ctx context.Context) error {
		var last error
		for began := time.Now(); ; {
			err := check(ctx)
			if err == nil {
				return nil
			}
			if _, final := errors.AsType[stopError](err); final {
				return fmt.Errorf("wait until %s: %w", what, err)
			}
			if last == nil || ctx.Err() == nil { // an interrupted check says less than the one before it
				last = err
			}
			select {
			case <-ctx.Done():
			case <-time.After(min(max(time.Since(began)/4, o.shortest), o.longest)):
			}
			if ctx.Err() != nil {
				return fmt.Errorf("wait until %s: %w: %w", what, context.Cause(ctx), last)
			}
		}
	})
}

// Until is [Poll] for a test, which it ends if the wait fails. It also works in a cleanup function.
func Until(t late.Test, what string, check func(context.Context) error, opts ...Option) {
	t.Helper()
	if err := Poll(context.Background(), what, check, opts...); err != nil {
		late.Fatal(t, err)
	}
}

// Equal returns nil if got equals want, and otherwise an error that shows both. A check can return its result.
func Equal[V comparable](got, want V) error {
	if got != want {
		return fmt.Errorf("got %#v, want %#v", got, want)
	}
	return nil
}

var errFalse = errors.New("the condition is false")

// True is [Until] for a condition that has no result worth printing.
func True(t late.Test, what string, condition func() bool, opts ...Option) {
	t.Helper()
	Until(t, what, func(context.Context) error {
		if !condition() {
			return errFalse
		}
		return nil
	}, opts...)
}
