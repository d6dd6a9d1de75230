package consistency

import (
	"sync"
	"time"
)

const (
	MinReplayWait = 25 * time.Millisecond // see ReplayWait
	maxReplayWait = 250 * time.Millisecond
	// lateTime is how long no read waits for a standby after one has waited in vain. A standby that is
	// always behind therefore delays quick reads during a tenth of the time.
	lateTime = 250 * time.Millisecond
)

// ReplayWait returns how long a read that must see all earlier commits waits for a standby, once the primary has
// reported its WAL position. The time grows with that of the report and of the session's usual batch, so that the reads
// do not all turn to a primary that is busy already.
func ReplayWait(report, batch time.Duration) time.Duration {
	return min(max(4*(report+batch), MinReplayWait), maxReplayWait)
}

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
