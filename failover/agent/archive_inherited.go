package agent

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
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	// switchWait is how long after its promotion a primary finishes its first segment. Its standbys connect first.
	switchWait = 2 * time.Second
	// finalWait is how long a new primary waits to hear what exactly the old one has left. The old primary's slot keeps the WAL.
	finalWait = 3 * time.Second
)

// asPrimary gives the WAL of earlier timelines to the server's own archiver, so it works with every archive_command and
// archive_library. inherits is false with archive_mode = always, where the server has archived as a standby too, and on a shared disk,
// which brings the status of the WAL with it.
func (k *archiveKeeper) asPrimary(ctx context.Context, v archiveView, l *cluster.Local, inherits bool) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*housekeepingInterval)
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
		err = remove(k.a.files.archiveLeft())
	}
	ready := readyFiles(k.a.dataDir())
	next.To = max(next.To, v.firstUnarchived(l.End, slices.Concat(ready, v.kept))) // PostgreSQL may mark archived WAL again
	err = errors.Join(err, k.setPosition(&next))
	// Until the archive has a segment of the new timeline, a restore takes the old timeline's segment of the same number, which
	// the old primary may have archived with commits that were discarded.
	if !k.switchDue.IsZero() && time.Now().After(k.switchDue) {
		k.switchDue, err = time.Time{}, errors.Join(err, k.switchSegment(ctx))
	}
	inherited := slices.DeleteFunc(ready, func(name string) bool { return parseWALFile(name, v.segmentSize).timeline >= l.Timeline })
	if len(inherited)+len(v.kept) == 0 {
		clear(k.failedAt)
		return err
	}
	return errors.Join(err, k.superviseArchiver(ctx, v, inherited))
}

// leftByLastPrimary returns the best record of what earlier primaries have archived, and whether it is useless to wait for a better one.
func (k *archiveKeeper) archivedByLastPrimary(ctx context.Context, v archiveView, known cluster.Archived) (best cluster.Archived, final bool) {
	best, final = known, true
	last := v.history[len(v.history)-1].Timeline
	for _, l := range k.a.agentReports(ctx) {
		if a := l.Archived; a != nil && a.Timeline == last {
			if final = a.Final; best.Timeline < last || a.To > best.To {
				best = *a
			}
		}
	}
	return best, final
}

// unarchivedBefore returns the files that a restore needs to get from a position to the start of a timeline.
func unarchivedBefore(from cluster.LSN, history []cluster.Fork, timeline uint32, segment uint64) (names []string) {
	for i, f := range history {
		if i+1 < len(history) && f.End >= from {
			names = append(names, fmt.Sprintf("%08X.history", history[i+1].Timeline))
		}
	}
	for n := uint64(from) / segment; ; n++ {
		on := timelineOf(history, timeline, cluster.LSN((n+1)*segment-1))
		if on == timeline {
			return names
		}
		names = append(names, walFileName(on, n, segment))
	}
}

// inherit marks the WAL as ready that earlier primaries may not have archived, and records a hole if some of it is gone. It returns
// from where on this server archives all WAL itself, and up to where it has nothing to archive.
func (k *archiveKeeper) inherit(v archiveView, known cluster.Archived) (from, to cluster.LSN, err error) {
	last := v.history[len(v.history)-1]
	left, earlier := cluster.LeftAt(v.history, known.Timeline)
	if !earlier {
		if v.state.Format >= cluster.FourthRelease { // the agents of earlier releases never tell
			err = k.recordHole("it is not known how far the last primary had archived", walFileName(last.Timeline, uint64(last.End)/v.segmentSize-1, v.segmentSize))
		}
		return v.segmentStart(last.End), v.segmentStart(last.End), err
	}
	to = min(known.To, v.segmentStart(left))
	from = to
	var missing []string
	names := unarchivedBefore(to, v.history, v.state.Timeline, v.segmentSize)
	for _, name := range names {
		switch {
		case slices.Contains(v.kept, name):
		case exists(filepath.Join(k.a.walDir(), name)):
			err = errors.Join(err, k.markReady(name))
		default:
			missing, from = append(missing, name), max(from, parseWALFile(name, v.segmentSize).start+cluster.LSN(v.segmentSize))
		}
	}
	if len(names) > 0 {
		k.a.log.Info("archive the WAL that the last primary may not have archived", "first", names[0], "files", len(names), "missing", len(missing))
		err = errors.Join(err, syncDir(filepath.Dir(k.a.statusFile("", ".ready"))), k.wakeArchiver())
	}
	if len(missing) > 0 {
		text := fmt.Sprintf("this server did not have %s to %s when it had to archive them", missing[0], missing[len(missing)-1])
		err = errors.Join(err, k.recordHole(text, missing[0], missing[len(missing)-1]))
	}
	return from, to, err
}

// markOldSegmentsDone gives a status to the segments that pg_rewind or pg_basebackup have left without one, if they are of earlier
// timelines or known to be archived. As the primary, the server would archive them at its next checkpoint, including the one with WAL
// past the fork. inherit marks those as ready that the archive needs. A failure is only logged: it is no reason to go without a server.
func (a *Agent) markOldSegmentsDone() {
	entries, err := os.ReadDir(a.walDir())
	timeline, segment, archived := a.deps.State().Timeline, a.savedLayout.Load().Segment, a.archive.position.Load()
	for _, e := range entries {
		name := e.Name()
		f := parseWALFile(name, segment)
		old := f.timeline < timeline || archived != nil && archived.Timeline == f.timeline && f.start < archived.To
		if f.segment && f.timeline > 0 && old && !exists(a.statusFile(name, ".done")) && !exists(a.statusFile(name, ".ready")) {
			err = errors.Join(err, os.WriteFile(a.statusFile(name, ".done"), nil, 0o600))
		}
	}
	if err != nil {
		a.log.Warn("old WAL may be archived again", "err", err)
	}
}

// markReady has the archiver take a file in pg_wal, which PostgreSQL keeps until then.
func (k *archiveKeeper) markReady(name string) error {
	err := os.WriteFile(k.a.statusFile(name, ".ready"), nil, 0o600)
	if err == nil {
		err = os.Remove(k.a.statusFile(name, ".done"))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("mark %s for the archiver: %w", name, err)
	}
	return nil
}

// wakeArchiver spares the archiver its pause of up to a minute.
func (k *archiveKeeper) wakeArchiver() error {
	return k.a.eachProcess("archiver", func(pid int, _ string) error { return signal(pid, syscall.SIGUSR1) })
}

// switchSegment finishes the current segment, so that it is archived. It may take long, so it has a session of its own.
func (k *archiveKeeper) switchSegment(ctx context.Context) error {
	conn, err := k.a.connect(ctx)
	if err != nil {
		return err
	}
	defer closeConn(conn)
	_, err = queryRows(ctx, conn, "SELECT pg_switch_wal()")
	return err
}

// tendArchiver sets an inherited file aside when the archive refuses it, and gives the archiver the kept files, one at a time. The
// last primary may have archived such a file, and many commands then fail for ever, which would block all later WAL.
func (k *archiveKeeper) superviseArchiver(ctx context.Context, v archiveView, inherited []string) error {
	row, err := query(ctx, &k.a.localConn, `SELECT last_failed_wal, (extract(epoch FROM last_failed_time) * 1e6)::bigint FROM pg_stat_archiver`)
	if err != nil {
		return fmt.Errorf("look at the archiver: %w", err)
	}
	r := rowReader{row: row}
	failed, failedAt := r.text(), time.UnixMicro(int64(r.number()))
	marked, err := os.Stat(k.a.statusFile(failed, ".ready"))
	failing := err == nil && failedAt.After(marked.ModTime())
	if failing {
		k.lastError = "the archiver fails, and the server log says why"
	}
	if failing && slices.Contains(inherited, failed) {
		k.failedAt[failed] = time.Now()
		return errors.Join(k.a.keepForArchive([]string{failed}, v.segmentSize), k.wakeArchiver())
	}
	kept, err := k.dropArchived(ctx, v)
	if i := k.nextDue(kept); i >= 0 && !failing && len(inherited) == 0 {
		err = errors.Join(err, k.handToArchiver(kept[i]))
	}
	return errors.Join(err, r.err)
}

// nextDue returns the index of the first kept file that the archive has not refused lately, or -1.
func (k *archiveKeeper) nextDue(kept []string) int {
	return slices.IndexFunc(kept, func(name string) bool { return time.Since(k.failedAt[name]) >= archiveRetryInterval })
}

// offer moves a kept file into pg_wal for the archiver. It is marked first, so that no checkpoint removes it.
func (k *archiveKeeper) handToArchiver(name string) error {
	kept, placed := filepath.Join(k.a.keptWALDir(), name), filepath.Join(k.a.walDir(), name)
	err := k.markReady(name)
	if err == nil && !exists(placed) {
		err = copyToDisk(kept, placed)
	}
	if err == nil { // the archiver removes a mark that has no file
		err = errors.Join(k.markReady(name), syncDir(filepath.Dir(k.a.statusFile("", ".ready"))))
	}
	if err != nil {
		return err
	}
	return errors.Join(remove(kept), k.wakeArchiver())
}

// archiveHole is WAL that may be missing from the archive.
type archiveHole struct {
	Text  string    `json:"text"`
	Files []string  `json:"files"` // the first and last of each gap
	At    time.Time `json:"at"`
}

func (k *archiveKeeper) recordHole(text string, files ...string) error {
	hole := archiveHole{Text: text, Files: files, At: time.Now()}
	if earlier, _ := readJSON[archiveHole](k.a.files.archiveHole()); earlier != nil {
		hole.Files = slices.Concat(earlier.Files, files)
	}
	return writeJSON(k.a.files.archiveHole(), hole)
}

// openHole returns the recorded hole, or nil. The record is removed when an earlier primary has returned and archived the WAL, or
// when this server has had a base backup since.
func (k *archiveKeeper) openHole(ctx context.Context, v archiveView) (*archiveHole, error) {
	hole, err := readJSON[archiveHole](k.a.files.archiveHole())
	if hole == nil {
		return nil, err
	}
	closed := k.backedUpSince(hole.At)
	for backend, l := range k.a.agentReports(ctx) {
		closed = closed || backend != k.a.deps.Backend && !slices.ContainsFunc(hole.Files, func(name string) bool { return !v.covers(l.Archived, name) })
	}
	if closed {
		return nil, remove(k.a.files.archiveHole())
	}
	return hole, nil
}

// backedUpSince looks for the history file of a base backup, other than the copy that an agent makes for its standby.
func (k *archiveKeeper) backedUpSince(at time.Time) bool {
	paths, _ := filepath.Glob(filepath.Join(k.a.walDir(), "*.backup"))
	return slices.ContainsFunc(paths, func(path string) bool {
		info, statErr := os.Stat(path)
		content, err := os.ReadFile(path)
		own := bytes.Contains(content, []byte("LABEL: "+strings.TrimPrefix(backupLabel, "--label=")+"\n"))
		return statErr == nil && err == nil && !own && info.ModTime().After(at)
	})
}
