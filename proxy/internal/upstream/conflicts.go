package upstream

import (
	"fmt"
	"sync/atomic"
	"time"
)

// conflictHintTime is long enough that an operator sees the hint for a nightly job.
const conflictHintTime = 24 * time.Hour

// Conflicts remembers the last recovery conflict that has reached a client. The zero value is ready, and safe for
// concurrent use.
type Conflicts struct{ last atomic.Pointer[conflict] }

type conflict struct {
	standby, database string
	at                time.Time
}

// Note records a conflict.
func (c *Conflicts) Note(standby, database string, now time.Time) {
	c.last.Store(&conflict{standby, database, now})
}

// Hints returns a sentence that names the settings against conflicts, or nil if there was no recent conflict.
func (c *Conflicts) Hints(now time.Time) []string {
	last := c.last.Load()
	if last == nil || now.Sub(last.at) > conflictHintTime {
		return nil
	}
	return []string{fmt.Sprintf("a client of database %q got an error from a recovery conflict on %s, most recently %v ago; "+
		"set hot_standby_feedback = on on the standbys, or raise max_standby_streaming_delay if it is on already",
		last.database, last.standby, now.Sub(last.at).Round(time.Second))}
}
