package plan

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	// assumedReplayRate is the number of bytes per second for a standby whose replay could not be measured.
	assumedReplayRate = 64 << 20
	// rateInterval is the least time between two samples, and rateWindow the time over which they are averaged.
	rateInterval = 500 * time.Millisecond
	rateWindow   = 5 * time.Second
)

// ReplayRate measures how fast a standby replays WAL. A standby shows that only while it has a backlog. Time in which a
// pause, a delay or a query holds the replay does not count, because a promotion ends those.
type ReplayRate struct {
	at            time.Time
	replayed, end cluster.LSN
	held          bool
	bytes         float64
	busy          time.Duration
}

// Observe adds a sample, and returns the time that the standby needs to replay its WAL up to end.
func (r *ReplayRate) Observe(now time.Time, replayed, end cluster.LSN, held bool) time.Duration {
	if passed := now.Sub(r.at); passed >= rateInterval {
		switch {
		case replayed >= r.end || replayed < r.replayed: // The standby has kept up, or was restarted.
			r.bytes, r.busy = 0, 0
		case !held && !r.held && replayed > r.replayed:
			if r.busy > rateWindow {
				r.bytes, r.busy = r.bytes*float64(rateWindow)/float64(r.busy), rateWindow
			}
			r.bytes, r.busy = r.bytes+float64(replayed-r.replayed), r.busy+passed
		}
		r.at, r.replayed, r.end, r.held = now, replayed, end, held
	}
	rate := float64(assumedReplayRate)
	if r.busy > 0 {
		rate = r.bytes / r.busy.Seconds()
	}
	const year = 365 * 24 * 3600 // keeps the conversion from overflowing
	seconds := min(float64(max(end, replayed)-replayed)/rate, year)
	return time.Duration(seconds * float64(time.Second)).Round(100 * time.Millisecond)
}
