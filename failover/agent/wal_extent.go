package agent

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sort"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

// These are the size of a record's header, and the xl_info of the record that ends a segment early
// (access/xlogrecord.h, catalog/pg_control.h).
const (
	recordHeader = 24
	xlogSwitch   = 0x40
)

var segmentName = regexp.MustCompile(`^[0-9A-F]{24}$`)

// readWALExtent finds the end of the newest timeline in pg_wal. The server may be running. from is a position
// that the WAL is known to reach; with 0, only the result's Low is reliable.
//
// Flushed WAL has no gaps, and a recycled page still has its old address, so a binary search over the page headers
// finds the end with a few reads.
func readWALExtent(dataDir string, from cluster.LSN) (*cluster.WALExtent, error) {
	return readWALExtentUpTo(dataDir, math.MaxUint32, from)
}

// readWALExtentUpTo is like readWALExtent, but ignores the timelines after the given one.
func readWALExtentUpTo(dataDir string, timeline uint32, from cluster.LSN) (*cluster.WALExtent, error) {
	dir, last := filepath.Join(dataDir, "pg_wal"), fmt.Sprintf("%08X", timeline)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("find the end of the WAL: %w", err)
	}
	entries = slices.DeleteFunc(entries, func(e os.DirEntry) bool { return !segmentName.MatchString(e.Name()) || e.Name()[:8] > last })
	for len(entries) > 0 {
		newest := entries[len(entries)-1].Name()
		first := slices.IndexFunc(entries, func(e os.DirEntry) bool { return e.Name()[:8] == newest[:8] })
		var r pageReader
		files := entries[first:]
		n := sort.Search(len(files), func(i int) bool {
			return !r.read(dir, files[i].Name(), 0) && r.address+cluster.LSN(r.segment) >= from
		})
		var extent *cluster.WALExtent
		if n > 0 && r.read(dir, files[n-1].Name(), 0) {
			extent = r.extent(dir, files[n-1].Name(), from)
			extent.High = max(extent.High, from)
			extent.History, err = pgwal.HistoryOf(dataDir, extent.Timeline)
		}
		if err = errors.Join(err, r.err); err != nil {
			return nil, fmt.Errorf("find the end of the WAL: %w", err)
		}
		if extent != nil {
			return extent, nil
		}
		entries = entries[:first]
	}
	return nil, errors.New("find the end of the WAL: pg_wal has no segment")
}

// pageReader holds the WAL page that was read last, and the errors of all reads.
type pageReader struct {
	page     [pgwal.PageSize]byte
	address  cluster.LSN // position that the page has if it was written
	timeline uint32      // timeline in the name of the file
	segment  uint64      // size of the file
	err      error
}

// read reads page n of a segment, and reports whether that page has been written.
func (r *pageReader) read(dir, name string, n int) bool {
	f, err := os.Open(filepath.Join(dir, name))
	if err != nil {
		r.err = errors.Join(r.err, err)
		return false
	}
	defer f.Close()
	var high, low uint64
	_, nameErr := fmt.Sscanf(name, "%08X%08X%08X", &r.timeline, &high, &low)
	info, statErr := f.Stat()
	_, readErr := f.ReadAt(r.page[:], int64(n)*pgwal.PageSize)
	if r.err = errors.Join(r.err, nameErr, statErr, readErr); r.err != nil {
		return false
	}
	r.segment = uint64(info.Size())
	r.address = cluster.LSN(high<<32 + low*r.segment + uint64(n)*pgwal.PageSize)
	return r.uint64(8) == uint64(r.address) // xlp_pageaddr
}

func (r *pageReader) uint32(at uint64) uint64 { return uint64(binary.NativeEndian.Uint32(r.page[at:])) }

func (r *pageReader) uint64(at uint64) uint64 { return binary.NativeEndian.Uint64(r.page[at:]) }

// extent returns the end of the WAL in the segment whose first page r holds. The search begins at from if that
// page is written, so that it does not take an earlier damaged page for the end.
func (r *pageReader) extent(dir, name string, from cluster.LSN) *cluster.WALExtent {
	e := &cluster.WALExtent{SystemID: r.uint64(pgwal.PageHeader), Timeline: r.timeline}
	segmentEnd := r.address + cluster.LSN(r.segment)
	known := 0
	if n := int((from - r.address) / pgwal.PageSize); r.address < from && from < segmentEnd && r.read(dir, name, n) {
		known = n
	}
	last := sort.Search(int(r.segment/pgwal.PageSize)-1, func(i int) bool { return i >= known && !r.read(dir, name, i+1) })
	if !r.read(dir, name, last) {
		r.err = errors.Join(r.err, fmt.Errorf("%s has changed", name))
		return e
	}
	at, continued := uint64(pgwal.PageHeader), r.uint32(16) // xlp_rem_len
	if last == 0 {
		at = pgwal.LongPageHeader
	}
	// A short continuation may be the rest of a switch record.
	switched := continued > 0 && continued < recordHeader
	e.Low = r.address + 1
	var previous uint64
	for at += (continued + 7) &^ 7; at < pgwal.PageSize && r.uint32(at) >= recordHeader; at += (r.uint32(at) + 7) &^ 7 {
		if at+recordHeader > pgwal.PageSize {
			continue
		}
		// A standby writes parts of pages, so old data may follow. Only the link to the previous record proves
		// that a record is current.
		if previous != 0 {
			if r.uint64(at+8) != previous { // xl_prev
				break
			}
			e.Low = r.address + cluster.LSN(at) + 1
		}
		previous, switched = uint64(r.address)+at, r.page[at+16]&0xF0 == xlogSwitch && r.page[at+17] == 0
	}
	if e.High = r.address + cluster.LSN(min(at, pgwal.PageSize)); switched {
		e.High = segmentEnd
	}
	if r.uint32(4) != uint64(r.timeline) { // xlp_tli: the page may remain from a timeline that was abandoned
		e.Low = 0
	}
	return e
}
