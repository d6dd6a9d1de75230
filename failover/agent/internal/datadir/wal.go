package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

// RecordEnd returns the WAL position just after a record. Like PostgreSQL, it aligns the length to 8 bytes
// and adds the headers of the pages that the record continues on.
func RecordEnd(start cluster.LSN, length uint32, segment uint64) cluster.LSN {
	left, at := (uint64(length)+7)&^7, uint64(start)
	for {
		room := pgwal.PageSize - at%pgwal.PageSize
		if left <= room {
			return cluster.LSN(at + left)
		}
		left -= room
		at += room
		if at%segment == 0 {
			at += pgwal.LongPageHeader
		} else {
			at += pgwal.PageHeader
		}
	}
}

// WALFile is the parsed name of a file in pg_wal.
type WALFile struct {
	Timeline uint32      // 0 if the name is not that of a WAL file
	Segment  bool        // true for a complete segment, false for a history, backup history or partial file
	Start    cluster.LSN // WAL position at which the segment begins
}

// ParseWALFile parses the name of a file in pg_wal. segment is the size of a WAL segment in bytes.
func ParseWALFile(name string, segment uint64) WALFile {
	part := func(i int) uint64 {
		n, _ := strconv.ParseUint(name[min(len(name), 8*i):min(len(name), 8*i+8)], 16, 32)
		return n
	}
	return WALFile{Timeline: uint32(part(0)), Segment: len(name) == 24, Start: cluster.LSN(part(1)<<32 + part(2)*segment)}
}

// OnHistory reports whether the whole file belongs to the given timeline history. The segment that contains
// the fork does not: its end was discarded, and its beginning is in the first segment of the next timeline.
func (f WALFile) OnHistory(history []cluster.Fork, segment uint64) bool {
	left, ancestor := cluster.LeftAt(history, f.Timeline)
	return ancestor && (!f.Segment || f.Start+cluster.LSN(segment) <= left)
}

// ReadyFiles returns the names of the files that are marked .ready for the archiver, oldest first. An empty list
// means that all WAL is archived, so a missing or unreadable directory is an error.
func ReadyFiles(dataDir string) (names []string, err error) {
	entries, err := os.ReadDir(filepath.Join(dataDir, "pg_wal", "archive_status"))
	if err != nil {
		return nil, fmt.Errorf("list the WAL that waits for the archiver: %w", err)
	}
	for _, e := range entries {
		if name, ready := strings.CutSuffix(e.Name(), ".ready"); ready {
			names = append(names, name)
		}
	}
	return names, nil
}

// TimelineAt returns the newest timeline for which pg_wal has the segment that contains the last byte before
// end. It returns 0 if there is no such segment. The control file cannot provide this, because it has the
// timeline of the last restartpoint.
func TimelineAt(dataDir string, end cluster.LSN, segment uint64) (uint32, error) {
	if end == 0 || segment == 0 {
		return 0, nil
	}
	suffix := pgwal.FileName(0, uint64(end-1)/segment, segment)[8:]
	files, err := os.ReadDir(filepath.Join(dataDir, "pg_wal"))
	if err != nil {
		return 0, fmt.Errorf("find the newest timeline: %w", err)
	}
	var newest uint32
	for _, f := range files {
		if name := f.Name(); len(name) == 24 && strings.HasSuffix(name, suffix) {
			if tli, err := strconv.ParseUint(name[:8], 16, 32); err == nil {
				newest = max(newest, uint32(tli))
			}
		}
	}
	return newest, nil
}
