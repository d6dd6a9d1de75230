package commits

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/run"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

var (
	// ErrGone means that pg_wal no longer has a part of the WAL.
	ErrGone = errors.New("the WAL has been removed")
	// ErrDamaged means that a part of the WAL cannot be read, although the server has flushed it.
	ErrDamaged = errors.New("the WAL is damaged")

	// errNoRecord means that pg_waldump has found no further valid record. Damage and the end of the WAL look the same.
	errNoRecord = errors.New("no valid record follows")
)

// WAL describes the files in a server's pg_wal.
type WAL struct {
	// Command is local.Server.Command.
	Command  func(ctx context.Context, program string, args ...string) *exec.Cmd
	DataDir  string
	Segment  uint64 // size of a segment in bytes
	Timeline uint32
	History  []cluster.Fork // of Timeline
	End      cluster.LSN    // the WAL does not extend beyond this position
	// Flushed is a position that valid records must reach, or 0. After it, an invalid record counts as the end of the
	// WAL, as it does in crash recovery.
	Flushed cluster.LSN
}

// Span reports whether applications have committed after the position from, and the time from their first commit to
// their last. It stops reading as soon as that exceeds limit. Only then, or with a limit of 0, is it sure to have left
// autovacuum out, provided that the WAL before from is intact. The times are those of the server's clock, without its
// steps back.
func (w WAL) Span(ctx context.Context, from cluster.LSN, limit time.Duration) (found bool, span time.Duration, err error) {
	// Most rewinds discard little. Only a longer span is worth reading the earlier WAL that identifies autovacuum.
	rough, err := w.measure(ctx, from, from, limit)
	if err != nil || !rough.found || rough.span <= limit && limit > 0 {
		return rough.found, rough.span, err
	}
	exact, err := w.measure(ctx, w.leadIn(from), from, limit)
	if leadInDamaged := exact.end < rough.end && (err == nil || errors.Is(err, ErrDamaged)); leadInDamaged {
		return rough.found, rough.span, nil
	}
	return exact.found, exact.span, err
}

// measurement is the result of one reading for Span.
type measurement struct {
	found bool
	span  time.Duration
	end   cluster.LSN // end of the last record that was read
}

// measure reads the records from start on, until the commits after from span more than limit.
func (w WAL) measure(ctx context.Context, start, from cluster.LSN, limit time.Duration) (m measurement, err error) {
	var latest time.Time
	var timeErr error
	m.end, err = w.read(ctx, new(transactions), start, from, func(r record) bool {
		var at time.Time
		if at, timeErr = r.committedAt(); timeErr != nil {
			return false
		}
		switch passed := at.Sub(latest); {
		case !m.found || passed < -time.Second: // Concurrent commits are only slightly out of order.
			latest = at
		case passed > 0:
			latest, m.span = at, m.span+passed
		}
		m.found = true
		return m.span <= limit
	})
	return m, cmp.Or(err, timeErr)
}

// Verify returns an error unless the records after from can be read up to Flushed.
func (w WAL) Verify(ctx context.Context, from cluster.LSN) error {
	if from >= w.Flushed {
		return nil
	}
	_, err := w.read(ctx, new(transactions), from, from, func(r record) bool { return r.start < w.Flushed })
	return err
}

// Reading follows the WAL that one standby lacks, up to the first commit of an application. It reads each record once.
type Reading struct {
	// Quiet has no such commit. If Ended is true, one follows it, or the WAL after it cannot be read.
	Quiet cluster.Stretch
	Ended bool
	began cluster.LSN // the first position that open has seen
	open  transactions
}

// maxLeadIn is about how much of the WAL before a standby's position a Reading searches for the beginning of a transaction.
const maxLeadIn = 1 << 30

// Continue extends r.Quiet as far as w allows. It begins again at from, the standby's position, if that is outside r.Quiet.
func (r *Reading) Continue(ctx context.Context, w WAL, from cluster.LSN) error {
	if from < r.Quiet.From || from > r.Quiet.To {
		*r = Reading{Quiet: cluster.Stretch{From: from, To: from}}
		r.beginAt(w.leadIn(from))
	}
	for !r.Ended {
		var commit cluster.LSN
		end, err := w.read(ctx, &r.open, r.open.end, r.Quiet.To, func(c record) bool {
			commit = c.start
			return false
		})
		r.Quiet.To, r.Ended = max(r.Quiet.To, cmp.Or(commit, end)), commit != 0 || err != nil
		if err != nil || commit == 0 || !r.open.doubtful {
			return err
		}
		// The server lists its transactions only every 15 s, which can be many segments during a bulk load.
		read := r.Quiet.From - r.began
		if earlier := w.before(r.began, 3*read); earlier < r.began && read < maxLeadIn/2 {
			r.beginAt(earlier)
		}
	}
	return nil
}

func (r *Reading) beginAt(start cluster.LSN) {
	r.began, r.open, r.Ended = start, transactions{end: start}, false
}

// leadIn returns a position before from at which reading can start, to see the beginnings of the open transactions.
func (w WAL) leadIn(from cluster.LSN) cluster.LSN {
	size := cluster.LSN(w.Segment)
	return w.before(from-from%size, size)
}

// before returns the start of the earliest segment that pg_wal has within the given distance before the segment at start.
func (w WAL) before(start, distance cluster.LSN) cluster.LSN {
	for size := cluster.LSN(w.Segment); distance >= size && start >= size && w.has(start-size); distance -= size {
		start -= size
	}
	return start
}

// fileTimeline returns the timeline in the name of the segment that has a position. The segment with a fork belongs to
// the new timeline.
func (w WAL) fileTimeline(at cluster.LSN) uint32 {
	return pgwal.TimelineOf(w.History, w.Timeline, at|cluster.LSN(w.Segment-1))
}

func (w WAL) has(at cluster.LSN) bool {
	return disk.Exists(filepath.Join(w.DataDir, "pg_wal", pgwal.FileName(w.fileTimeline(at), uint64(at)/w.Segment, w.Segment)))
}

// read reads the records from start on, and calls commit for each commit of an application that ends after from, until
// that returns false. It returns the end of the last record that it has read, also with ErrDamaged. open has the
// transactions that are open at start, as far as they are known.
func (w WAL) read(ctx context.Context, open *transactions, start, from cluster.LSN, commit func(record) bool) (end cluster.LSN, err error) {
	if from >= max(w.End, w.Flushed) {
		return from, nil
	}
	size := cluster.LSN(w.Segment)
	for at := from - from%size; at < w.End; at += size {
		if !w.has(at) {
			return 0, fmt.Errorf("read the WAL at %v: %w", max(at, from), ErrGone)
		}
	}
	reading, stop := context.WithCancel(ctx)
	defer stop()
	end = from
	visit := func(line string) {
		r, ok := parseRecord(line)
		if !ok || reading.Err() != nil {
			return
		}
		if end = datadir.RecordEnd(r.start, r.length, w.Segment); r.manager == "XLOG" && r.kind == "SWITCH" {
			end = (end + size - 1) / size * size
		}
		if open.end = end; open.commits(r) && end > from && !commit(r) {
			stop()
		}
	}
	// pg_waldump reads the files of only one timeline.
	for start < w.End {
		timeline, next := w.fileTimeline(start), start-start%size+size
		for next < w.End && w.fileTimeline(next) == timeline {
			next += size
		}
		err := w.dump(reading, timeline, start, min(next, w.End), visit)
		switch end = max(end, from); {
		case reading.Err() != nil:
			return end, ctx.Err()
		case errors.Is(err, errNoRecord) && next < w.End: // The next timeline proves that the WAL continues.
			return end, fmt.Errorf("read the WAL at %v: %w", end, ErrDamaged)
		case err != nil && !errors.Is(err, errNoRecord):
			return end, err
		}
		start = next
	}
	if end < w.Flushed {
		return end, fmt.Errorf("read the WAL at %v: %w", end, ErrDamaged)
	}
	return end, nil
}

// Dump returns the command with which pg_waldump reads the files of one timeline from start to end. It names the first
// and the last file. Otherwise pg_waldump takes the segment size from any file, and fails if that is a preallocated one.
func (w WAL) Dump(ctx context.Context, timeline uint32, start, end cluster.LSN, options ...string) *exec.Cmd {
	file := func(at cluster.LSN) string { return pgwal.FileName(timeline, uint64(at)/w.Segment, w.Segment) }
	return w.Command(ctx, "pg_waldump", append(options, "--path="+filepath.Join(w.DataDir, "pg_wal"),
		"--start="+start.String(), "--end="+end.String(), file(start), file(end-1))...)
}

// These match the messages with which pg_waldump fails at an invalid record, and at a file that is no valid segment.
var (
	invalidRecord  = regexp.MustCompile(`error in WAL record at|could not find a valid record after`)
	invalidSegment = regexp.MustCompile(`WAL segment size|could not read (from )?file`)
)

// dump runs pg_waldump, and calls line for each line of its output.
func (w WAL) dump(ctx context.Context, timeline uint32, start, end cluster.LSN, line func(string)) error {
	cmd := w.Dump(ctx, timeline, start, end)
	cmd.Env = append(cmd.Env, "TZ=UTC")
	var stderr strings.Builder
	cmd.Stdout, cmd.Stderr = &lineStarts{line: line}, &stderr
	err := run.With(run.NoPrivileges, cmd.Run)
	switch message := strings.TrimSpace(stderr.String()); {
	case err == nil:
		return nil
	case invalidRecord.MatchString(message):
		return errNoRecord
	case invalidSegment.MatchString(message):
		return fmt.Errorf("%w: %s", ErrDamaged, message)
	default:
		return fmt.Errorf("run pg_waldump: %w: %s", err, message)
	}
}

// lineStarts is an io.Writer that calls line with the first maxLine bytes of each line.
type lineStarts struct {
	line    func(string)
	pending []byte
}

// maxLine cuts the line of a commit with many subtransactions or invalidations. It leaves room for all block references.
const maxLine = 64 << 10

func (l *lineStarts) Write(data []byte) (int, error) {
	for part := range bytes.Lines(data) {
		l.pending = append(l.pending, part[:min(len(part), maxLine-len(l.pending))]...)
		if part[len(part)-1] == '\n' {
			l.line(strings.TrimSuffix(string(l.pending), "\n"))
			l.pending = l.pending[:0]
		}
	}
	return len(data), nil
}
