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

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// localLog is where the log in pg_wal ends of a standby that has not read all of it since it was started: with
// recovery_min_apply_delay that takes hours, and a query can hold it up as long.
type localWALEnd struct {
	pid int // of the postmaster
	end cluster.LSN
}

// findLogEnd notes where the log of the running standby ends, which gets no more of it. One that has read all knows itself.
func (a *Agent) findWALEnd(ctx context.Context) error {
	row, err := query(ctx, &a.localConn, `SELECT pg_last_wal_receive_lsn() IS NULL, pg_last_wal_replay_lsn(), pg_size_bytes(current_setting('wal_segment_size'))`)
	if err != nil {
		return err
	}
	r := rowReader{row: row}
	unread, replayed, segment := r.text() == "t", r.lsn(), r.number()
	if r.err != nil || !unread || replayed == 0 {
		return r.err
	}
	end, err := a.walEndAfter(ctx, replayed, segment)
	if err != nil {
		return fmt.Errorf("find the end of the log: %w", err)
	}
	a.localWALEnd.Store(&localWALEnd{pid: int(a.postmasterPID.Load()), end: max(end, replayed)})
	return nil
}

// logEnd returns where the log in pg_wal ends behind a position that is in it.
func (a *Agent) walEndAfter(ctx context.Context, from cluster.LSN, segment uint64) (cluster.LSN, error) {
	dir := filepath.Join(a.dataDir(), "pg_wal")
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
	for len(files) > 0 { // the last one may have no more than the rest of a record
		last := files[len(files)-1]
		files = files[:len(files)-1]
		if end, err := a.lastRecordEnd(ctx, filepath.Join(dir, last), segment); end > from || err != nil {
			return end, err
		}
	}
	return from, nil
}

// newestSegment returns the file with that part of the log, of the newest timeline that is not before another one; "" there is none.
// PostgreSQL makes files for later use: their first page is of another position.
func newestSegment(dir string, timeline uint32, number, segment uint64) (file string, found uint32, err error) {
	suffix := walFileName(0, number, segment)[8:]
	matches, err := filepath.Glob(filepath.Join(dir, "????????"+suffix))
	if err != nil {
		return "", 0, err
	}
	for _, path := range matches { // in the order of their names
		f, err := os.Open(path)
		if errors.Is(err, os.ErrNotExist) {
			continue // gone since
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

// record is in a line of pg_waldump.
var waldumpRecord = regexp.MustCompile(`len \(rec/tot\): *\d+/ *(\d+),.* lsn: ([0-9A-F]+/[0-9A-F]+),`)

// lastRecord returns where the last whole record ends that begins in a file of the log; 0: none does.
func (a *Agent) lastRecordEnd(ctx context.Context, file string, segment uint64) (end cluster.LSN, err error) {
	last := ""
	err = runChild(ctx, a.command(ctx, "pg_waldump", file), func(line string) {
		if strings.HasPrefix(line, "rmgr:") {
			last = line
		}
	})
	if ctx.Err() != nil {
		return 0, ctx.Err()
	}
	if _, ok := errors.AsType[*notStartedError](err); ok {
		return 0, err
	}
	m := waldumpRecord.FindStringSubmatch(last) // it ends with an error, where the log does
	if m == nil {
		return 0, nil
	}
	start, err := cluster.ParseLSN(m[2])
	if err != nil {
		return 0, err
	}
	length, err := strconv.ParseUint(m[1], 10, 32)
	return recordEnd(start, uint32(length), segment), err
}
