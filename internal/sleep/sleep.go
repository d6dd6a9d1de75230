// Package sleep waits for a duration or a condition, and stops waiting when a context ends.
package sleep

import (
	"context"
	"time"
)

// PollInterval is the delay between two checks of Until.
const PollInterval = 5 * time.Millisecond

// For waits for d. It returns false if ctx ends first.
func For(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// Until calls done repeatedly until it returns true or an error, or until ctx ends. It is meant for local changes
// that nothing announces, such as the exit of a server.
func Until(ctx context.Context, done func() (bool, error)) error {
	for {
		if ok, err := done(); ok || err != nil {
			return err
		}
		if !For(ctx, PollInterval) {
			return ctx.Err()
		}
	}
}
