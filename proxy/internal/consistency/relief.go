package consistency

import (
	"sync/atomic"
	"time"
)

// minQueueing is the least delay of a sample that counts as a sign of a busy primary.
const minQueueing = 10 * time.Millisecond

// Relief moves sessions from a busy primary to the standbys. A sample of the primary's WAL position queues behind the
// reads that run there, and the standbys stand idle meanwhile. At most one session moves for each slow sample, so the
// primary keeps as many as it can serve without that effect.
//
// The zero value is ready to use, and is safe for concurrent use.
type Relief struct {
	round atomic.Uint64 // last round that has asked for a move
	due   atomic.Bool
}

// Note records that a read has waited for the given round, which the primary's load has delayed. batch is the usual time
// of that session's batches, or 0 if it is unknown. If that is longer, the standbys are just as busy.
func (r *Relief) Note(round uint64, delay, batch time.Duration) {
	if batch > 0 && delay > max(batch, minQueueing) && r.round.Swap(round) != round {
		r.due.Store(true)
	}
}

// Take reports whether a session that reads from the primary should move now, and counts the move if so.
func (r *Relief) Take() bool { return r.due.Load() && r.due.Swap(false) }
