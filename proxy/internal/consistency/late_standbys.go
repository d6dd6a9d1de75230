package consistency

import (
	"sync"
	"time"
)

const (
	// MaxReplayWait is how long a read that must see all earlier commits waits for a standby, once the primary
	// has reported its WAL position. The time before that does not count, because a busy primary would otherwise
	// get all the reads.
	MaxReplayWait = 25 * time.Millisecond
	// lateTime is how long no such read waits for a standby after one has waited in vain. A standby that is
	// always behind therefore delays reads during a tenth of the time.
	lateTime = 250 * time.Millisecond
)

// LateStandbys records the standbys that have recently kept a read waiting too long. All sessions
// share it, so that a new session does not have to find out for itself. Times are those of monotonic.Now. The
// zero value is ready to use, and is safe for concurrent use.
type LateStandbys struct {
	until sync.Map // maps a standby's name to the time from which reads wait for it again
}

// Add records that a read has waited too long for the standby.
func (l *LateStandbys) Add(standby string, now int64) { l.until.Store(standby, now+int64(lateTime)) }

// Has reports whether reads should go to the primary instead of waiting for the standby.
func (l *LateStandbys) Has(standby string, now int64) bool {
	until, ok := l.until.Load(standby)
	return ok && now < until.(int64)
}
