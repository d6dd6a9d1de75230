// Package pgwal names and reads the files in pg_wal.
package pgwal

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// These are the sizes of a WAL page and its headers in bytes (access/xlog_internal.h). They assume a
// wal_block_size of 8192, which no PostgreSQL package changes.
const (
	PageSize       = 8192
	PageHeader     = 24
	LongPageHeader = 40 // header of the first page of a segment
)

// FileName returns the file name of a WAL segment (XLogFileName in access/xlog_internal.h).
func FileName(timeline uint32, number, segment uint64) string {
	perID := (uint64(1) << 32) / segment
	return fmt.Sprintf("%08X%08X%08X", timeline, number/perID, number%perID)
}

// TimelineOf returns the timeline that contains a WAL position, given the current timeline and its history.
func TimelineOf(history []cluster.Fork, timeline uint32, at cluster.LSN) uint32 {
	for _, f := range slices.Backward(history) {
		if at >= f.End {
			break
		}
		timeline = f.Timeline
	}
	return timeline
}

// HistoryOf reads the history file of a timeline (PostgreSQL manual, "Timelines"). It returns nil if the file
// does not exist, as for timeline 1.
func HistoryOf(dataDir string, timeline uint32) ([]cluster.Fork, error) {
	content, err := os.ReadFile(filepath.Join(dataDir, "pg_wal", fmt.Sprintf("%08X.history", timeline)))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the history of timeline %d: %w", timeline, err)
	}
	return ParseHistory(string(content)), nil
}

// ParseHistory parses a timeline history file. It returns nil if the file is invalid.
func ParseHistory(text string) []cluster.Fork {
	var all []cluster.Fork
	for line := range strings.Lines(text) {
		words := strings.Fields(line)
		if len(words) < 2 || strings.HasPrefix(words[0], "#") {
			continue
		}
		tli, err := strconv.ParseUint(words[0], 10, 32)
		if err != nil {
			return nil
		}
		end, err := cluster.ParseLSN(words[1])
		if err != nil {
			return nil
		}
		all = append(all, cluster.Fork{Timeline: uint32(tli), End: end})
	}
	return all
}
