package member

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"
)

// lastingInterval is the time between two checks of lasting.watch.
const lastingInterval = 5 * time.Second

// lasting tracks the conditions that a periodic check keeps finding.
type lasting[K comparable] struct {
	published atomic.Pointer[map[K]time.Time]
}

// watch calls find until ctx ends. It confirms a condition once every call has returned it for the given duration.
func (l *lasting[K]) watch(ctx context.Context, duration time.Duration, find func() []K) {
	tick := time.NewTicker(lastingInterval)
	defer tick.Stop()
	var earlier map[K]time.Time
	for ctx.Err() == nil {
		now, since, confirmed := time.Now(), map[K]time.Time{}, map[K]time.Time{}
		for _, k := range find() {
			if since[k] = cmp.Or(earlier[k], now); now.Sub(since[k]) >= duration {
				confirmed[k] = since[k]
			}
		}
		earlier = since
		l.published.Store(&confirmed)
		select {
		case <-ctx.Done():
		case <-tick.C:
		}
	}
}

// confirmed returns the confirmed conditions, and when each was first found. The map must not be modified.
func (l *lasting[K]) confirmed() map[K]time.Time {
	if all := l.published.Load(); all != nil {
		return *all
	}
	return nil
}
