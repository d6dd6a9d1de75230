// Package logthrottle keeps a repeating message from flooding the pgproxy log. The message is logged
// immediately, and then at most once a minute with a count.
package logthrottle

import (
	"sync"
	"time"
)

// Interval is the minimum time between two log lines for the same repeating message.
const Interval = time.Minute

// Throttle decides when to log a repeating message. The zero value is ready to use, and is safe for
// concurrent use.
type Throttle struct {
	mu struct {
		sync.Mutex
		message string
		logged  time.Time // when message was last logged; zero if never
		count   int       // occurrences since message was last logged
	}
}

// Count records an occurrence of message. If the caller should log it now, Count returns the number of
// occurrences since it was last logged. Otherwise it returns 0. A message that differs from the previous one
// is always due.
func (t *Throttle) Count(message string) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	if message != t.mu.message {
		t.mu.message, t.mu.logged, t.mu.count = message, time.Time{}, 0
	}
	t.mu.count++
	if !t.mu.logged.IsZero() && time.Since(t.mu.logged) < Interval {
		return 0
	}
	n := t.mu.count
	t.mu.logged, t.mu.count = time.Now(), 0
	return n
}

// Reset forgets the current message, so that the next one is logged immediately.
func (t *Throttle) Reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.message, t.mu.logged, t.mu.count = "", time.Time{}, 0
}
