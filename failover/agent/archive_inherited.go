package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// switchWait is how long after its promotion a primary finishes its first segment. Its standbys connect first.
const switchWait = 2 * time.Second

// asPrimary gives the WAL of earlier timelines to the server's own archiver, so it works with every archive_command and
// archive_library. inherits is false with archive_mode = always, where the server has archived as a standby too.
func (k *archiveKeeper) asPrimary(ctx context.Context, l *cluster.Local, state *cluster.State, segment uint64, inherits bool, kept []string) (busy bool, err error) {
	if known := k.position.Load(); known != nil && known.SystemID == l.SystemID && known.Timeline < l.Timeline {
		if inherits {
			if err := k.inherit(known.To, l, segment); err != nil {
				return false, err
			}
		}
		k.switchDue = time.Now().Add(switchWait)
	}
	ready := readyFiles(k.a.dataDir())
	err = k.advance(state, firstUnarchived(l.End, slices.Concat(ready, kept), segment), segment)
	// Until the archive has a segment of the new timeline, a restore takes the old timeline's segment of the same number, which
	// the old primary may have archived with commits that were discarded.
	if !k.switchDue.IsZero() && time.Now().After(k.switchDue) {
		k.switchDue, err = time.Time{}, errors.Join(err, k.switchSegment(ctx))
	}
	inherited := slices.DeleteFunc(ready, func(name string) bool { return parseWALFile(name, segment).timeline >= l.Timeline })
	if len(inherited)+len(kept) == 0 {
		k.refusals = refusals{}
		return !k.switchDue.IsZero(), err
	}
	return true, errors.Join(err, k.tendArchiver(ctx, inherited, kept))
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

// inherit marks the WAL as ready that the last primary may not have archived. It records a hole if some of it is gone.
func (k *archiveKeeper) inherit(from cluster.LSN, l *cluster.Local, segment uint64) error {
	var missing []string
	names := unarchivedBefore(from, l.History, l.Timeline, segment)
	for _, name := range names {
		if !exists(filepath.Join(k.a.walDir(), name)) {
			missing = append(missing, name)
		} else if err := k.markReady(name); err != nil {
			return err
		}
	}
	if len(names) == 0 {
		return nil
	}
	k.a.log.Info("archive the WAL that the last primary may not have archived", "first", names[0], "files", len(names), "missing", len(missing))
	err := errors.Join(syncDir(filepath.Dir(k.a.statusFile("", ".ready"))), k.wakeArchiver())
	if len(missing) > 0 {
		err = errors.Join(err, k.recordHole(missing[0], missing[len(missing)-1], segment))
	}
	return err
}

// markEarlierTimelinesDone gives a status to the segments of earlier timelines that have none, as pg_rewind leaves them. As the
// primary, the server would archive them at its next checkpoint, including the one with WAL past the fork. inherit marks those as
// ready that the archive needs. A failure is only logged, because it is no reason to go without a server.
func (a *Agent) markEarlierTimelinesDone() {
	entries, err := os.ReadDir(a.walDir())
	timeline := a.deps.State().Timeline
	for _, e := range entries {
		name := e.Name()
		if f := parseWALFile(name, 0); f.segment && f.timeline > 0 && f.timeline < timeline && !exists(a.statusFile(name, ".done")) && !exists(a.statusFile(name, ".ready")) {
			err = errors.Join(err, os.WriteFile(a.statusFile(name, ".done"), nil, 0o600))
		}
	}
	if err != nil {
		a.log.Warn("WAL of earlier timelines may be archived again", "err", err)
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
	_, err = queryRows(ctx, conn, "SELECT pg_logical_emit_message(false, 'pgproxy', ''); SELECT pg_switch_wal()") // an empty segment is not switched
	return err
}

// refusals tells a file that the archive has already from an archive that fails. The last primary may have archived an inherited
// file, and many commands then fail for ever, including the example in PostgreSQL's manual. So a file that fails is set aside, and
// tried once more right after another file has succeeded. If it fails again, and another file succeeds right after that, the
// archive has it.
type refusals struct {
	failedAt time.Time // when a file was last set aside; zero if none waits for a success
	trial    string    // the file that is being tried once more
}

// confirmWait bounds how long after a file's second failure the success of another file must come.
const confirmWait = 20 * time.Second

// next returns the kept file to give to the archiver now, and the one that the archive has already. Either may be "".
func (r *refusals) next(kept []string, archivedAt time.Time, inheritedWait bool) (offer, drop string) {
	switch {
	case len(kept) == 0, !r.failedAt.IsZero() && !archivedAt.After(r.failedAt):
		return "", ""
	case slices.Contains(kept, r.trial) && archivedAt.Sub(r.failedAt) < confirmWait:
		drop, r.trial = r.trial, ""
		return "", drop
	case inheritedWait:
		return "", ""
	}
	r.failedAt, r.trial = time.Time{}, kept[0]
	return kept[0], ""
}

// tendArchiver keeps inherited files from blocking the archiver, and gives it the kept files, one at a time.
func (k *archiveKeeper) tendArchiver(ctx context.Context, inherited, kept []string) error {
	row, err := query(ctx, &k.a.session, `SELECT last_failed_wal, (extract(epoch FROM last_failed_time) * 1e6)::bigint,
		(extract(epoch FROM last_archived_time) * 1e6)::bigint FROM pg_stat_archiver`)
	if err != nil {
		return fmt.Errorf("look at the archiver: %w", err)
	}
	r := reader{row: row}
	failed, failedAt, archivedAt := r.text(), time.UnixMicro(int64(r.number())), time.UnixMicro(int64(r.number()))
	if marked, err := os.Stat(k.a.statusFile(failed, ".ready")); err == nil && slices.Contains(inherited, failed) && failedAt.After(marked.ModTime()) {
		k.refusals.failedAt, k.lastError = failedAt, "the archiver fails, and the server log says why"
		return k.setAside(ctx, failed)
	}
	offer, drop := k.refusals.next(kept, archivedAt, len(inherited) > 0)
	switch {
	case drop != "":
		k.a.log.Info("the archive refuses a file and takes others, so it has that file already", "file", drop)
		return remove(filepath.Join(k.a.unarchived(), drop))
	case offer != "":
		return k.offer(offer)
	}
	return r.err
}

// setAside moves a file out of the archiver's way, and makes sure that the archiver has another one to try.
func (k *archiveKeeper) setAside(ctx context.Context, name string) error {
	if err := k.a.keep([]string{name}, uint64(fileSize(filepath.Join(k.a.walDir(), name)))); err != nil {
		return err
	}
	if len(readyFiles(k.a.dataDir())) == 0 {
		return k.switchSegment(ctx)
	}
	return k.wakeArchiver()
}

// offer moves a kept file into pg_wal for the archiver. It is marked first, so that no checkpoint removes it.
func (k *archiveKeeper) offer(name string) error {
	kept, placed := filepath.Join(k.a.unarchived(), name), filepath.Join(k.a.walDir(), name)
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
	First string       `json:"first"`
	Last  string       `json:"last"`
	End   cluster.Fork `json:"end"` // of Last
	At    time.Time    `json:"at"`
}

func (k *archiveKeeper) recordHole(first, last string, segment uint64) error {
	f := parseWALFile(last, segment)
	hole := archiveHole{First: first, Last: last, End: cluster.Fork{Timeline: f.timeline, End: f.start + cluster.LSN(segment)}, At: time.Now()}
	if earlier, _ := readJSON[archiveHole](k.a.files.archiveHole()); earlier != nil {
		hole.First, hole.End = earlier.First, cluster.Fork{} // no single server can fill both
	}
	return writeJSON(k.a.files.archiveHole(), hole)
}

// openHole returns the recorded hole, or nil. The record is removed when the primary of that time has returned and archived the
// WAL, or when this server has had a base backup since.
func (k *archiveKeeper) openHole(ctx context.Context) (*archiveHole, error) {
	hole, err := readJSON[archiveHole](k.a.files.archiveHole())
	if hole == nil {
		return nil, err
	}
	closed := k.backedUpSince(hole.At)
	for _, l := range k.a.locals(ctx) {
		closed = closed || l.Archived != nil && l.Archived.Timeline == hole.End.Timeline && l.Archived.End >= hole.End.End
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
		own := bytes.Contains(content, []byte("LABEL: "+strings.TrimPrefix(copyLabel, "--label=")+"\n"))
		return statErr == nil && err == nil && !own && info.ModTime().After(at)
	})
}
