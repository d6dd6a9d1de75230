package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

const (
	// switchWait is the time from a promotion until the new primary switches to its second WAL segment. The
	// delay lets the standbys connect first.
	switchWait = 2 * time.Second
	// finalWait is how long a new primary waits for the old primary's final report of what it has archived.
	// The old primary's replication slot retains the WAL meanwhile.
	finalWait = 3 * time.Second
)

// asPrimary tracks how far a primary has archived its WAL. After a promotion, it also hands the unarchived
// WAL of earlier timelines to the server's own archiver, which works with any archive_command or
// archive_library.
//
// inherits is false if there is no such WAL to take over. With archive_mode = always, the server already
// archived it as a standby. On a DRBD disk, the new primary has the old primary's archive status files.
func (k *Keeper) asPrimary(ctx context.Context, v view, l *cluster.Local, inherits bool) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*queryTimeout)
	defer cancel()
	next := archivePosition{SystemID: l.SystemID, Own: true, Archived: cluster.Archived{Timeline: l.Timeline, From: math.MaxUint64}}
	switch known := k.position.Load(); {
	case known == nil || known.SystemID != l.SystemID || known.Timeline > l.Timeline:
	case known.Timeline == l.Timeline:
		next.Archived = known.Archived
	case inherits && len(v.history) > 0:
		from, final := k.archivedByLastPrimary(ctx, v, known.Archived)
		if k.promoted = cmp.Or(k.promoted, time.Now()); !final && time.Since(k.promoted) < finalWait {
			return nil
		}
		if next.From, next.To, err = k.inherit(v, from); err != nil {
			return err
		}
		k.promoted, k.switchDue = time.Time{}, time.Now().Add(switchWait)
	}
	if k.formerPosition.Swap(nil) != nil {
		err = disk.Remove(k.deps.Server.StateFile(formerPositionFile))
	}
	ready, listErr := datadir.ReadyFiles(k.deps.Server.DataDir())
	if listErr != nil {
		return errors.Join(err, listErr)
	}
	// Never move the recorded archive position back, even though PostgreSQL may mark an archived file as
	// ready again.
	next.To = max(next.To, v.firstUnarchived(l.End, slices.Concat(ready, v.kept)))
	err = errors.Join(err, k.setPosition(&next))
	// Switch segments soon after a promotion, so that the first segment of the new timeline is archived.
	// Until then, a restore uses the old timeline's segment with the same number, which may contain commits
	// that the failover discarded.
	if !k.switchDue.IsZero() && time.Now().After(k.switchDue) {
		k.switchDue, err = time.Time{}, errors.Join(err, k.switchSegment(ctx))
	}
	inherited := slices.DeleteFunc(ready, func(name string) bool { return datadir.ParseWALFile(name, v.segmentSize).Timeline >= l.Timeline })
	if len(inherited)+len(v.kept) == 0 {
		clear(k.failedAt)
		return err
	}
	return errors.Join(err, k.superviseArchiver(ctx, v, inherited))
}

// archivedByLastPrimary returns the most advanced record of the WAL that earlier primaries have archived.
// final is true if waiting would not yield a better record.
func (k *Keeper) archivedByLastPrimary(ctx context.Context, v view, known cluster.Archived) (best cluster.Archived, final bool) {
	best, final = known, true
	last := v.history[len(v.history)-1].Timeline
	for _, l := range k.deps.Agents(ctx) {
		if a := l.Archived; a != nil && a.Timeline == last {
			if final = a.Final; best.Timeline < last || a.To > best.To {
				best = *a
			}
		}
	}
	return best, final
}

// unarchivedBefore returns the names of the WAL and history files that a restore reads between the given
// position and the start of the given timeline.
func unarchivedBefore(from cluster.LSN, history []cluster.Fork, timeline uint32, segment uint64) (names []string) {
	for i, f := range history {
		if i+1 < len(history) && f.End >= from {
			names = append(names, fmt.Sprintf("%08X.history", history[i+1].Timeline))
		}
	}
	for n := uint64(from) / segment; ; n++ {
		on := pgwal.TimelineOf(history, timeline, cluster.LSN((n+1)*segment-1))
		if on == timeline {
			return names
		}
		names = append(names, pgwal.FileName(on, n, segment))
	}
}

// inherit runs after a promotion. It marks the WAL that earlier primaries may not have archived as ready for
// this server's archiver. If some of that WAL is missing, it records a hole in the archive. from is the
// position where this server's own archiving begins, and to is the first position that still has to be
// archived.
func (k *Keeper) inherit(v view, known cluster.Archived) (from, to cluster.LSN, err error) {
	last := v.history[len(v.history)-1]
	left, earlier := cluster.LeftAt(v.history, known.Timeline)
	if !earlier {
		// It is unknown how far the previous primary archived. Report that as a possible hole.
		err = k.RecordHole("it is unknown how far the previous primary had archived", pgwal.FileName(last.Timeline, uint64(last.End)/v.segmentSize-1, v.segmentSize))
		return v.segmentStart(last.End), v.segmentStart(last.End), err
	}
	to = min(known.To, v.segmentStart(left))
	from = to
	var missing []string
	names := unarchivedBefore(to, v.history, v.state.Timeline, v.segmentSize)
	for _, name := range names {
		switch {
		case slices.Contains(v.kept, name):
		case disk.Exists(filepath.Join(k.deps.Server.WALDir(), name)):
			err = errors.Join(err, k.markReady(name))
		default:
			missing, from = append(missing, name), max(from, datadir.ParseWALFile(name, v.segmentSize).Start+cluster.LSN(v.segmentSize))
		}
	}
	if len(names) > 0 {
		k.deps.Log.Info("archiving WAL that the previous primary may not have archived", "first", names[0], "files", len(names), "missing", len(missing))
		err = errors.Join(err, atomicfile.SyncDir(filepath.Dir(k.statusFile("", ".ready"))), k.wakeArchiver())
	}
	if len(missing) > 0 {
		text := fmt.Sprintf("WAL files %s to %s were missing on this server when it had to archive them", missing[0], missing[len(missing)-1])
		err = errors.Join(err, k.RecordHole(text, missing[0], missing[len(missing)-1]))
	}
	return from, to, err
}

// MarkOldSegmentsDone marks old WAL segments as archived if pg_rewind or pg_basebackup left them without an
// archive status. A segment is old if it belongs to an earlier timeline or is known to be archived. Without
// the mark, the server would archive these segments at its next checkpoint as a primary, including the one
// with discarded WAL past the timeline fork.
//
// After a promotion, inherit marks the segments that the archive does need as ready again. A failure here is
// only logged, because it must not keep the server down.
func (k *Keeper) MarkOldSegmentsDone() {
	entries, err := os.ReadDir(k.deps.Server.WALDir())
	timeline, segment, archived := k.deps.State().Timeline, k.deps.Server.Layout().Segment, k.position.Load()
	for _, e := range entries {
		name := e.Name()
		f := datadir.ParseWALFile(name, segment)
		old := f.Timeline < timeline || archived != nil && archived.Timeline == f.Timeline && f.Start < archived.To
		if f.Segment && f.Timeline > 0 && old && !disk.Exists(k.statusFile(name, ".done")) && !disk.Exists(k.statusFile(name, ".ready")) {
			err = errors.Join(err, disk.Mark(k.statusFile(name, ".done")))
		}
	}
	if err != nil {
		k.deps.Log.Warn("could not mark old WAL segments as archived; they may be archived again", "err", err)
	}
}

// markReady marks a file in pg_wal as ready for the archiver. PostgreSQL retains the file until it is
// archived.
func (k *Keeper) markReady(name string) error {
	err := disk.Mark(k.statusFile(name, ".ready"))
	if err == nil {
		err = os.Remove(k.statusFile(name, ".done"))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("mark %s for the archiver: %w", name, err)
	}
	return nil
}

// wakeArchiver signals the archiver, which could otherwise sleep for up to a minute.
func (k *Keeper) wakeArchiver() error {
	return datadir.Wake(k.deps.Server.DataDir(), "archiver")
}

// switchSegment switches to a new WAL segment, so that the current one is archived. That may be slow, so it
// uses a separate connection.
func (k *Keeper) switchSegment(ctx context.Context) error {
	conn, err := k.deps.Server.Connect(ctx)
	if err != nil {
		return err
	}
	defer query.Close(conn)
	_, err = query.Rows(ctx, conn, "SELECT pg_switch_wal()")
	return err
}

// superviseArchiver keeps WAL from earlier timelines from blocking a new primary's archiver. inherited names
// the files of those timelines that are waiting in pg_wal. The previous primary may have archived one of them
// already, and many archive commands then fail forever, which would block all later WAL. So superviseArchiver
// moves a failing file to KeptDir. When the archiver is working again, it hands those files back one at a
// time.
func (k *Keeper) superviseArchiver(ctx context.Context, v view, inherited []string) error {
	row, err := query.Row(ctx, k.deps.Conn, `SELECT last_failed_wal, (extract(epoch FROM last_failed_time) * 1e6)::bigint FROM pg_stat_archiver`)
	if err != nil {
		return fmt.Errorf("read pg_stat_archiver: %w", err)
	}
	r := query.Reader{Row: row}
	failed, failedAt := r.Text(), time.UnixMicro(int64(r.Number()))
	marked, err := os.Stat(k.statusFile(failed, ".ready"))
	failing := err == nil && failedAt.After(marked.ModTime())
	if failing {
		k.lastError = "archiving fails (see the server log)"
	}
	if failing && slices.Contains(inherited, failed) {
		k.failedAt[failed] = time.Now()
		return errors.Join(k.keepForArchive([]string{failed}, v.segmentSize), k.wakeArchiver())
	}
	kept, err := k.dropArchived(ctx, v)
	if i := k.nextDue(kept); i >= 0 && !failing && len(inherited) == 0 {
		err = errors.Join(err, k.handToArchiver(kept[i]))
	}
	return errors.Join(err, r.Err)
}

// nextDue returns the index of the first WAL file in kept whose archiving has not failed within
// RetryInterval, or -1 if there is none.
func (k *Keeper) nextDue(kept []string) int {
	return slices.IndexFunc(kept, func(name string) bool { return time.Since(k.failedAt[name]) >= RetryInterval })
}

// handToArchiver moves a WAL file from KeptDir back into pg_wal for the archiver. It marks the file as
// ready first, so that no checkpoint removes it.
func (k *Keeper) handToArchiver(name string) error {
	kept, placed := filepath.Join(k.KeptDir(), name), filepath.Join(k.deps.Server.WALDir(), name)
	err := k.markReady(name)
	if err == nil && !disk.Exists(placed) {
		err = disk.Copy(kept, placed)
	}
	// Mark the file again, because the archiver removes a .ready file whose WAL file does not exist.
	if err == nil {
		err = errors.Join(k.markReady(name), atomicfile.SyncDir(filepath.Dir(k.statusFile("", ".ready"))))
	}
	if err != nil {
		return err
	}
	return errors.Join(disk.Remove(kept), k.wakeArchiver())
}

// archiveHole describes WAL that may be missing from the archive.
type archiveHole struct {
	Text  string    `json:"text"`
	Files []string  `json:"files"` // first and last file name of each gap
	At    time.Time `json:"at"`
}

// RecordHole records WAL that may be missing from the archive, which the report then shows as a problem.
func (k *Keeper) RecordHole(text string, files ...string) error {
	hole := archiveHole{Text: text, Files: files, At: time.Now()}
	if earlier, _ := disk.ReadJSON[archiveHole](k.deps.Server.StateFile(holeFile)); earlier != nil {
		hole.Files = slices.Concat(earlier.Files, files)
	}
	return disk.WriteJSON(k.deps.Server.StateFile(holeFile), hole)
}

// ForgetHole removes the record of RecordHole, when the cluster has given up the WAL that it concerns.
func (k *Keeper) ForgetHole() error { return disk.Remove(k.deps.Server.StateFile(holeFile)) }

// openHole returns the recorded hole in the archive, or nil. It removes the record once another server has
// archived the missing WAL, or a base backup has been taken of this server.
func (k *Keeper) openHole(ctx context.Context, v view) (*archiveHole, error) {
	hole, err := disk.ReadJSON[archiveHole](k.deps.Server.StateFile(holeFile))
	if hole == nil {
		return nil, err
	}
	closed := k.backedUpSince(hole.At)
	for backend, l := range k.deps.Agents(ctx) {
		closed = closed || backend != k.deps.Backend && !slices.ContainsFunc(hole.Files, func(name string) bool { return !v.covers(l.Archived, name) })
	}
	if closed {
		return nil, disk.Remove(k.deps.Server.StateFile(holeFile))
	}
	return hole, nil
}

// backedUpSince reports whether pg_wal has a backup history file that is newer than at. It ignores the base
// backups that agents take to rebuild a standby.
func (k *Keeper) backedUpSince(at time.Time) bool {
	paths, _ := filepath.Glob(filepath.Join(k.deps.Server.WALDir(), "*.backup"))
	return slices.ContainsFunc(paths, func(path string) bool {
		info, statErr := os.Stat(path)
		content, err := os.ReadFile(path)
		own := bytes.Contains(content, []byte("LABEL: "+k.deps.OwnLabel+"\n"))
		return statErr == nil && err == nil && !own && info.ModTime().After(at)
	})
}
