package consistency

import (
	"sync/atomic"
	"time"
)

// moveGap is the mean time between two moves that a MoveLimit allows. Unused moves accumulate for moveCredit.
const (
	moveGap    = 100 * time.Millisecond
	moveCredit = time.Second
)

// MoveLimit limits how often the sessions of a cluster move their reads to another server merely to follow the
// weights. A move to a standby needs a sample of the WAL positions, and a move to the primary needs a visibility
// check. Without a limit, thousands of sessions keep both running without a pause.
//
// The zero value is ready to use, and is safe for concurrent use.
type MoveLimit struct {
	spent atomic.Int64 // time up to which the allowed moves have been used
}

// Allow reports whether a session may move now, and counts the move if so. now is a time of monotonic.Now.
func (l *MoveLimit) Allow(now int64) bool {
	spent := l.spent.Load()
	next := max(spent, now-int64(moveCredit)) + int64(moveGap)
	return next <= now && l.spent.CompareAndSwap(spent, next)
}
