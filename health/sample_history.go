package health

import (
	"slices"
	"sort"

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

// roundPosition is the primary's position in one sampling round.
type roundPosition struct {
	round uint64
	primaryPosition
}

// primaryPosition is the result of one sample of the primary.
//
// The primary sends only flushed WAL, and can take 15 s to flush WAL that no commit follows. A standby may therefore
// have every commit long before it reaches lsn. Either of the other fields can prove that.
type primaryPosition struct {
	lsn cluster.LSN // insert position
	// commitLSN is the insert position of the first sample that had the same snapshot. No transaction has ended since.
	commitLSN cluster.LSN
	// xmax is that of the sample's snapshot. Every transaction that had ended has a lower ID.
	xmax uint64
}

// add returns r with one more round. It discards the history if the primary or the timeline has changed, or
// if the position has gone back, as it does when an operator adopts restored data.
func (r sampleHistory) add(primary string, timeline uint32, round uint64, at primaryPosition) sampleHistory {
	if n := len(r.all); r.primary != primary || r.timeline != timeline || n > 0 && (at.lsn < r.all[n-1].lsn || at.xmax < r.all[n-1].xmax) {
		r = sampleHistory{primary: primary, timeline: timeline}
	}
	// If nothing has happened since the last round, update that round's entry instead of adding one.
	if n := len(r.all); n > 0 && r.all[n-1].primaryPosition == at {
		r.all[n-1].round = round
		return r
	}
	if len(r.all) >= maxRounds {
		r.all = slices.Delete(r.all, 0, maxRounds/4)
	}
	r.all = append(r.all, roundPosition{round, at})
	return r
}

// advance returns s with the newest rounds that its position has reached. They are at least those that s had, unless
// the standby is on another timeline. In that case they are 0.
func (r sampleHistory) advance(s cluster.Replayed) cluster.Replayed {
	if s.Timeline != r.timeline {
		s.Round, s.CommitRound = 0, 0
		return s
	}
	s.Round = max(s.Round, r.newest(func(at primaryPosition) bool { return at.lsn <= s.LSN }))
	s.CommitRound = max(s.CommitRound, r.newest(func(at primaryPosition) bool { return at.commitLSN <= s.LSN || at.xmax <= s.Xmin }))
	return s
}

// newest returns the last round whose position has been reached, or 0 if there is none.
func (r sampleHistory) newest(reached func(primaryPosition) bool) uint64 {
	if i := sort.Search(len(r.all), func(i int) bool { return !reached(r.all[i].primaryPosition) }); i > 0 {
		return r.all[i-1].round
	}
	return 0
}
