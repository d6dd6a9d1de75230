// Package poll waits for a change of the local server that PostgreSQL does not announce.
package poll

import (
	"context"
	"time"
)

// Interval is the delay between two checks of Until.
const Interval = 5 * time.Millisecond

// Until calls done repeatedly until it returns true or an error, or until ctx ends.
func Until(ctx context.Context, done func() (bool, error)) error {
	t := time.NewTicker(Interval)
	defer t.Stop()
	for {
		if ok, err := done(); ok || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.C:
		}
	}
}
