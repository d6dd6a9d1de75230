package health

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// maxRounds bounds the rounds that are remembered. At one each sampleGap they cover a standby
// that is 10 s behind. One that is further behind counts as having replayed none of them.
const maxRounds = 1000

// sampleHistory is the last samples of one primary on one timeline, oldest first. Positions of
// different timelines do not compare.
type sampleHistory struct {
	primary  string
	timeline uint32
	all      []roundPosition
}

// sampled is where the primary's log ended in a round.
type roundPosition struct {
	round uint64
	lsn   cluster.LSN
}

// add returns r with one more round.
func (r sampleHistory) add(primary string, timeline uint32, round uint64, lsn cluster.LSN) sampleHistory {
	if r.primary != primary || r.timeline != timeline {
		r = sampleHistory{primary: primary, timeline: timeline}
	}
	if n := len(r.all); n > 0 && r.all[n-1].lsn >= lsn { // nothing was written in between
		r.all[n-1].round = round
		return r
	}
	if len(r.all) >= maxRounds {
		r.all = slices.Delete(r.all, 0, maxRounds/4)
	}
	r.all = append(r.all, roundPosition{round, lsn})
	return r
}

// replayedBy returns the newest round whose position a standby has replayed; its Round is what
// was known before.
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
