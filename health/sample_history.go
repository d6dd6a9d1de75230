package health

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// maxRounds limits the number of sampling rounds in the history. At one round per minSampleGap, that covers a
// standby that is up to 10 s behind. A standby that is further behind than the history reaches counts as
// having replayed none of these rounds.
const maxRounds = 1000

// sampleHistory holds the latest WAL position samples of one primary on one timeline, oldest first. Positions
// on different timelines are not comparable.
type sampleHistory struct {
	primary  string
	timeline uint32
	all      []roundPosition
}

// roundPosition is the primary's WAL position in one sampling round.
type roundPosition struct {
	round uint64
	lsn   cluster.LSN
}

// add returns r with one more round. It discards the history if the primary or the timeline has changed, or
// if the WAL position has gone back, as it does when an operator adopts restored data.
func (r sampleHistory) add(primary string, timeline uint32, round uint64, lsn cluster.LSN) sampleHistory {
	if n := len(r.all); r.primary != primary || r.timeline != timeline || n > 0 && lsn < r.all[n-1].lsn {
		r = sampleHistory{primary: primary, timeline: timeline}
	}
	// If no WAL was written since the last round, update that round's entry instead of adding one.
	if n := len(r.all); n > 0 && r.all[n-1].lsn == lsn {
		r.all[n-1].round = round
		return r
	}
	if len(r.all) >= maxRounds {
		r.all = slices.Delete(r.all, 0, maxRounds/4)
	}
	r.all = append(r.all, roundPosition{round, lsn})
	return r
}

// replayedBy returns the newest sampling round whose primary WAL position the standby s has replayed. The
// result is at least s.Round, the previous result, unless the standby is on another timeline. In that case it
// is 0.
func (r sampleHistory) replayedBy(s cluster.Replayed) uint64 {
	if s.Timeline != r.timeline {
		return 0
	}
	i, found := slices.BinarySearchFunc(r.all, s.LSN, func(e roundPosition, lsn cluster.LSN) int {
		switch {
		case e.lsn < lsn:
			return -1
		case e.lsn > lsn:
			return 1
		}
		return 0
	})
	switch {
	case found:
		return max(s.Round, r.all[i].round)
	case i > 0:
		return max(s.Round, r.all[i-1].round)
	}
	return s.Round
}
