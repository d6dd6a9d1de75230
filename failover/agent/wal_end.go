package agent

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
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
	readable, err := a.readableSegments(ctx, files, from, segment)
	if err != nil {
		return 0, err
	}
	// Search backward, because the last segment may contain only the continuation of a record.
	for i := readable - 1; i >= 0; i-- {
		end, err := a.lastRecordEnd(ctx, sameTimeline(files[i:min(i+2, len(files))]), from, segment)
		if end > from || err != nil {
			return end, err
		}
	}
	return from, nil
}

// sameTimeline returns the first of the segments, and those that follow it on its timeline.
func sameTimeline(files []string) []string {
	if n := slices.IndexFunc(files, func(f string) bool { return f[:8] != files[0][:8] }); n >= 0 {
		return files[:n]
	}
	return files
}

// waldumpStop matches the error with which pg_waldump stops at an invalid record. The position is that of the last valid
// record, or the start if there is none.
var waldumpStop = regexp.MustCompile(`(?:error in WAL record at|could not find a valid record after) ([0-9A-F]+/[0-9A-F]+)`)

// readableSegments returns the number of consecutive segments up to the one in which the last valid record after from
// begins. The replay ends at the first damaged record, however much WAL follows it.
func (a *Agent) readableSegments(ctx context.Context, files []string, from cluster.LSN, segment uint64) (int, error) {
	for n := 0; n < len(files)-1; { // lastRecordEnd finds the damage in a single segment.
		group, stop := sameTimeline(files[n:]), ""
		err := a.dumpWAL(ctx, group, from, segment, func(line string) {
			if m := waldumpStop.FindStringSubmatch(line); m != nil {
				stop = m[1]
			}
		}, "--quiet")
		if err != nil {
			return 0, err
		}
		if stop != "" {
			at, err := cluster.ParseLSN(stop)
			return min(len(files), int(uint64(max(at, from))/segment-uint64(from)/segment)+1), err
		}
		n += len(group)
	}
	return len(files), nil
}

// dumpWAL runs pg_waldump on consecutive segments of one timeline. It skips the records before from, because damage
// among those does not stop the replay.
func (a *Agent) dumpWAL(ctx context.Context, files []string, from cluster.LSN, segment uint64, line func(string), options ...string) error {
	first := max(from, datadir.ParseWALFile(files[0], segment).Start)
	options = append(options, "--path="+filepath.Join(a.server.DataDir(), "pg_wal"), "--start="+first.String(), files[0], files[len(files)-1])
	err := a.server.RunChild(ctx, a.server.Command(ctx, "pg_waldump", options...), line)
	if _, ok := errors.AsType[*local.NotStartedError](err); ok && ctx.Err() == nil {
		return err
	}
	return ctx.Err() // The exit status is ignored, because pg_waldump reports an error at the end of the WAL.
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

// lastRecordEnd returns the end of the last complete record in the given segments, or 0 if no record begins there.
func (a *Agent) lastRecordEnd(ctx context.Context, files []string, from cluster.LSN, segment uint64) (end cluster.LSN, err error) {
	last := ""
	err = a.dumpWAL(ctx, files, from, segment, func(line string) {
		if strings.HasPrefix(line, "rmgr:") {
			last = line
		}
	})
	if err != nil {
		return 0, err
	}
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
