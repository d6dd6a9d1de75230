package pgwal

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// A Recovery describes a server that replays WAL along one timeline. PostgreSQL keeps each file that restore_command
// has fetched in pg_wal, so that directory shows what the server has read and what it lacks.
type Recovery struct {
	DataDir  string
	Segment  uint64 // size of a segment in bytes
	Timeline uint32
	History  []cluster.Fork // of Timeline
}

// Reach describes where a Recovery has ended.
type Reach struct {
	Timeline uint32 // of the last replayed record
	// Strayed is true if the server has replayed an earlier timeline beyond its fork. PostgreSQL does that if it lacks the
	// first segment of the next one.
	Strayed bool
	End     cluster.LSN // end of the replayed WAL that belongs to the history
	// Lacks is the position at which the WAL is missing or damaged. It is later than End if a record continues there.
	Lacks cluster.LSN
}

// ReachAt returns the reach of a server that has replayed the WAL up to a position.
func (r Recovery) ReachAt(replayed cluster.LSN) Reach {
	last := replayed - 1
	expected := TimelineOf(r.History, r.Timeline, last)
	if !r.has(r.fileTimeline(last), last) {
		for _, f := range slices.Backward(r.History) {
			if !r.has(f.Timeline, last) {
				continue
			}
			if fork, _ := cluster.LeftAt(r.History, f.Timeline); fork < replayed {
				return Reach{Timeline: f.Timeline, Strayed: true, End: fork, Lacks: fork}
			}
			break
		}
	}
	return Reach{Timeline: expected, End: replayed, Lacks: r.skipRecord(replayed)}
}

// skipRecord returns the first page after at that the record at this position does not fill. It returns at if the page
// of that position is missing.
func (r Recovery) skipRecord(at cluster.LSN) cluster.LSN {
	if _, found := r.page(r.fileTimeline(at), at); !found {
		return at
	}
	for {
		at += PageSize - at%PageSize
		if left, _ := r.page(r.fileTimeline(at), at); left <= PageSize-LongPageHeader {
			return at
		}
	}
}

// FirstAbsent returns the name of the first segment from a position on that is not in pg_wal.
func (r Recovery) FirstAbsent(from cluster.LSN) string {
	for at := from; ; at += cluster.LSN(r.Segment) {
		if !r.has(r.fileTimeline(at), at) {
			return r.File(at)
		}
	}
}

// File returns the name of the segment from which the server reads a position.
func (r Recovery) File(at cluster.LSN) string {
	return FileName(r.fileTimeline(at), uint64(at)/r.Segment, r.Segment)
}

// fileTimeline returns the timeline in the name of that segment. The segment with a fork belongs to the new timeline.
func (r Recovery) fileTimeline(at cluster.LSN) uint32 {
	return TimelineOf(r.History, r.Timeline, at|cluster.LSN(r.Segment-1))
}

// has reports whether pg_wal has a timeline's segment for a position. It reads the first page, because those after a
// switch to the next segment are empty.
func (r Recovery) has(timeline uint32, at cluster.LSN) bool {
	_, found := r.page(timeline, at-at%cluster.LSN(r.Segment))
	return found
}

// page reads the header of the page that contains a position, and returns how many bytes of the previous page's record
// are left. found is false if the page is missing, unreadable or that of a recycled segment.
func (r Recovery) page(timeline uint32, at cluster.LSN) (left uint32, found bool) {
	start := uint64(at - at%PageSize)
	f, err := os.Open(filepath.Join(r.DataDir, "pg_wal", FileName(timeline, start/r.Segment, r.Segment)))
	if err != nil {
		return 0, false
	}
	defer f.Close()
	const pageAddress, remainingLength = 8, 16 // offsets in XLogPageHeaderData
	var header [PageHeader]byte
	if _, err := f.ReadAt(header[:], int64(start%r.Segment)); err != nil || binary.NativeEndian.Uint64(header[pageAddress:]) != start {
		return 0, false
	}
	return binary.NativeEndian.Uint32(header[remainingLength:]), true
}
