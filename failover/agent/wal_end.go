package agent

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

// localWALEnd is the end of the WAL in pg_wal on a standby that has not replayed all of it since it started.
// SQL cannot report that position yet, and recovery_min_apply_delay or a conflicting query can delay the
// replay for hours.
type localWALEnd struct {
	pid int // process ID of the postmaster that the position applies to
	end cluster.LSN
}

// findWALEnd records the end of the WAL of a running, detached standby. It does nothing if the standby has
// already read all of its local WAL, because SQL then reports the position.
func (a *Agent) findWALEnd(ctx context.Context) error {
	row, err := query.Row(ctx, a.server.Conn, `SELECT pg_last_wal_receive_lsn() IS NULL, pg_last_wal_replay_lsn(), pg_size_bytes(current_setting('wal_segment_size'))`)
	if err != nil {
		return err
	}
	r := query.Reader{Row: row}
	unread, replayed, segment := r.Text() == "t", r.LSN(), r.Number()
	if r.Err != nil || !unread || replayed == 0 {
		return r.Err
	}
	end, err := a.walEndAfter(ctx, replayed, segment)
	if err != nil {
		return fmt.Errorf("find the end of the WAL: %w", err)
	}
	a.localWALEnd.Store(&localWALEnd{pid: int(a.postmasterPID.Load()), end: max(end, replayed)})
	return nil
}

// walEndAfter returns the end of the contiguous WAL in pg_wal that follows the given position.
func (a *Agent) walEndAfter(ctx context.Context, from cluster.LSN, segment uint64) (cluster.LSN, error) {
	dir := filepath.Join(a.server.DataDir(), "pg_wal")
	number, files := uint64(from)/segment, []string(nil)
	for timeline := uint32(0); ; number++ {
		file, at, err := newestSegment(dir, timeline, number, segment)
		if err != nil {
			return 0, err
		}
		if file == "" {
			break
		}
		files, timeline = append(files, file), at
	}
	// Search backward, because the last segment may contain only the continuation of a record.
	for len(files) > 0 {
		last := files[len(files)-1]
		files = files[:len(files)-1]
		if end, err := a.lastRecordEnd(ctx, filepath.Join(dir, last), from, segment); end > from || err != nil {
			return end, err
		}
	}
	return from, nil
}

// newestSegment returns the file that holds the segment with the given number on the newest timeline,
// ignoring timelines before the given one. It returns "" if there is no such file. It skips preallocated and
// recycled files, whose first page has a different WAL address.
func newestSegment(dir string, timeline uint32, number, segment uint64) (file string, found uint32, err error) {
	suffix := pgwal.FileName(0, number, segment)[8:]
	matches, err := filepath.Glob(filepath.Join(dir, "????????"+suffix))
	if err != nil {
		return "", 0, err
	}
	for _, path := range matches { // sorted by name, and so by timeline
		f, err := os.Open(path)
		if errors.Is(err, os.ErrNotExist) {
			continue // the file was removed meanwhile
		}
		if err != nil {
			return "", 0, err
		}
		var page [16]byte // XLogPageHeaderData: magic, info, timeline, address
		_, err = f.ReadAt(page[:], 0)
		f.Close()
		at := binary.LittleEndian.Uint32(page[4:])
		if err == nil && binary.LittleEndian.Uint64(page[8:]) == number*segment && at >= timeline {
			file, found = filepath.Base(path), at
		}
	}
	return file, found, nil
}

// waldumpRecord matches the total length and the position of a record in a line of pg_waldump's output.
var waldumpRecord = regexp.MustCompile(`len \(rec/tot\): *\d+/ *(\d+),.* lsn: ([0-9A-F]+/[0-9A-F]+),`)

// lastRecordEnd returns the end of the last complete record that begins in a WAL segment, or 0 if no record
// begins there. It skips the records before from, because damage among those does not stop the replay.
func (a *Agent) lastRecordEnd(ctx context.Context, file string, from cluster.LSN, segment uint64) (end cluster.LSN, err error) {
	last, first := "", max(from, datadir.ParseWALFile(filepath.Base(file), segment).Start)
	err = a.server.RunChild(ctx, a.server.Command(ctx, "pg_waldump", "--start="+first.String(), file), func(line string) {
		if strings.HasPrefix(line, "rmgr:") {
			last = line
		}
	})
	if ctx.Err() != nil {
		return 0, ctx.Err()
	}
	if _, ok := errors.AsType[*local.NotStartedError](err); ok {
		return 0, err
	}
	// The exit status is ignored, because pg_waldump reports an error at the end of the WAL.
	m := waldumpRecord.FindStringSubmatch(last)
	if m == nil {
		return 0, nil
	}
	start, err := cluster.ParseLSN(m[2])
	if err != nil {
		return 0, err
	}
	length, err := strconv.ParseUint(m[1], 10, 32)
	return datadir.RecordEnd(start, uint32(length), segment), err
}
