package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// A primary that becomes a standby removes the WAL that it has yet to archive. So the agent copies those files first, and archives
// them while the server runs as a standby. A hard link would not do, because PostgreSQL recycles its WAL files.

// unarchivedSuffix is that of the directory beside a data directory in which they wait.
const unarchivedSuffix = ".pgproxy-archive"

const (
	// archiveTimeout bounds one run of archive_command.
	archiveTimeout = 5 * time.Minute
	// archiveEvery is the pause after a failure.
	archiveEvery = 10 * time.Second
)

// keepUnarchived copies the WAL that a stopped former primary has yet to archive. A failure is only logged, so that a full disk
// does not keep a standby down.
func (a *Agent) keepUnarchived(ctx context.Context) {
	dir := a.dataDir()
	ready := readyFiles(dir)
	if a.files.marked(dir) || isCopy(dir) || len(ready) == 0 && !a.archive.enabled.Load() { // the files may be its source's
		return
	}
	c, err := a.readControl(ctx)
	if err != nil || !c.wasPrimary() {
		return
	}
	if a.deps.State().WasSplitBrain(c.timeline, a.deps.Backend) { // the cluster's timeline of that number has other WAL
		return
	}
	if err := a.keep(ready, c.segment); err != nil {
		a.log.Error("log that is not archived yet is lost to the archive", "first", ready[0], "files", len(ready), "err", err)
		return
	}
	a.archive.keptOf.Store(c.timeline)
	if len(ready) > 0 {
		a.log.Info("log that is not archived yet is kept", "in", a.unarchived(), "files", len(ready))
	}
}

// keep copies files that wait for the archiver into the kept directory, and marks them as done. None is larger than size.
func (a *Agent) keep(names []string, size uint64) error {
	if len(names) == 0 {
		return nil
	}
	to := a.unarchived()
	if err := checkRoom(filepath.Dir(to), "the log that is not archived yet", uint64(len(names))*size+spare); err != nil {
		return err
	}
	for _, name := range names {
		err := os.MkdirAll(to, 0o700)
		if err == nil {
			err = copyToDisk(filepath.Join(a.walDir(), name), filepath.Join(to, name))
		}
		if err == nil {
			err = os.Rename(a.statusFile(name, ".ready"), a.statusFile(name, ".done"))
		}
		if err != nil {
			return fmt.Errorf("keep %s for the archive: %w", name, err)
		}
	}
	return nil
}

// unarchived returns the directory in which kept WAL waits for the archive.
func (a *Agent) unarchived() string {
	if dir := a.dataDir(); a.checkRoomBeside(dir) == nil {
		return dir + unarchivedSuffix
	}
	return a.files.path("unarchived")
}

func copyToDisk(from, to string) error {
	source, err := os.Open(from)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // archived since
	}
	if err != nil {
		return fmt.Errorf("copy file: %w", err)
	}
	defer source.Close()
	target, err := os.OpenFile(to+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("copy file: %w", err)
	}
	_, err = io.Copy(target, source)
	if err = errors.Join(err, target.Sync(), target.Close()); err != nil {
		return errors.Join(fmt.Errorf("copy file: %w", err), remove(to+".tmp"))
	}
	return rename(to+".tmp", to)
}

// onHistory reports whether all of a file belongs to a timeline's past. The segment with the fork does not: its end was
// discarded, and the next timeline's segment has its beginning.
func (f walFile) onHistory(history []cluster.Fork, segment uint64) bool {
	left, ancestor := cluster.LeftAt(history, f.timeline)
	return ancestor && (!f.segment || f.start+cluster.LSN(segment) <= left)
}

// sortKept returns the kept files that are to be archived, oldest first, and removes those that the cluster has discarded. The
// State must have a primary. While the fork is not known, no file is returned.
func (k *archiveKeeper) sortKept(state *cluster.State, segment uint64, primary bool) (kept []string, err error) {
	keptOf, dir := k.keptOf.Load(), k.a.unarchived() // in this order: the timeline is set when the files are there
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list the WAL that is kept for the archive: %w", err)
	}
	history, err := historyOf(k.a.dataDir(), state.Timeline)
	if len(state.History) > 0 {
		history = state.History
	}
	if err != nil || len(history) == 0 && state.Timeline > 1 {
		return nil, err
	}
	for _, e := range entries {
		switch f := parseWALFile(e.Name(), segment); {
		case strings.HasSuffix(e.Name(), ".tmp") || f.timeline == 0:
		case f.onHistory(history, segment), primary && f.timeline == state.Timeline:
			kept = append(kept, e.Name())
		default:
			k.a.log.Info("WAL past the fork is not archived", "file", e.Name())
			err = errors.Join(err, remove(filepath.Join(dir, e.Name())))
		}
	}
	if keptOf != 0 && keptOf < state.Timeline {
		k.archived.Store(&cluster.Fork{Timeline: keptOf, End: firstUnarchived(math.MaxUint64, kept, segment)})
	} else if primary {
		k.keptOf.Store(0)
	}
	if len(kept) == 0 {
		_ = os.Remove(dir) // it may not be there, or have files of others
	}
	return kept, err
}

// archiveKept runs archive_command on a standby. A file that it refuses twice is given up if the primary has archived it.
func (k *archiveKeeper) archiveKept(ctx context.Context, state *cluster.State, segment uint64, kept []string) error {
	if len(kept) == 0 || time.Since(k.triedAt) < archiveEvery {
		return nil
	}
	defer func() { k.triedAt = time.Now() }()
	row, err := query(ctx, &k.a.session, "SHOW archive_command")
	if err != nil {
		return fmt.Errorf("archive kept WAL: %w", err)
	}
	failures, first := make(map[string]int), error(nil)
	for _, name := range kept {
		if l := k.a.local.Load(); l.Server != cluster.ServerStandby || l.Task != "" {
			break
		}
		path := filepath.Join(k.a.unarchived(), name)
		switch err = k.runCommand(ctx, row[0], name, segment); {
		case err == nil:
			k.a.log.Info("kept WAL is archived", "file", name)
		case k.failures[name] > 0 && k.primaryHasArchived(state, segment):
			k.a.log.Info("the archive refuses a kept file that the primary has archived", "file", name)
		default:
			if failures[name] = k.failures[name] + 1; first == nil {
				first, k.lastError = fmt.Errorf("%s is not archived yet: %w", path, err), err.Error()
			}
			continue
		}
		if err := remove(path); err != nil {
			return err
		}
	}
	k.failures = failures
	return first
}

// primaryHasArchived reports whether the primary has archived all WAL of earlier timelines. Only from FourthRelease on does its
// agent see to that, or report a hole.
func (k *archiveKeeper) primaryHasArchived(state *cluster.State, segment uint64) bool {
	p := k.position.Load()
	return state.Format >= cluster.FourthRelease && p != nil && p.Timeline == state.Timeline && forkOf(state) > 0 && p.To >= forkOf(state)-forkOf(state)%cluster.LSN(segment) &&
		!slices.ContainsFunc(state.Problems, func(p cluster.Problem) bool {
			return p.Kind == cluster.ProblemArchiveHole || p.Kind == cluster.ProblemArchiveBacklog && p.Backend == state.Primary
		})
}

// runCommand runs archive_command as PostgreSQL would: in the data directory, with the file in pg_wal and marked as ready
// (PostgreSQL manual, "Continuous Archiving").
func (k *archiveKeeper) runCommand(ctx context.Context, command, name string, segment uint64) (err error) {
	if command == "" || command == "(disabled)" {
		return errors.New("there is no archive_command, and the agent cannot use an archive_library")
	}
	placed, ready := filepath.Join(k.a.walDir(), name), k.a.statusFile(name, ".ready")
	if !exists(placed) {
		defer func() { err = errors.Join(err, remove(placed)) }()
	}
	defer func() { err = errors.Join(err, remove(ready)) }()
	if err := errors.Join(copyToDisk(filepath.Join(k.a.unarchived(), name), placed), os.WriteFile(ready, nil, 0o600)); err != nil {
		return err
	}
	file, err := os.Open(placed)
	if err != nil {
		return fmt.Errorf("open the file for archive_command: %w", err)
	}
	defer file.Close()
	ctx, cancel := context.WithTimeout(ctx, archiveTimeout)
	defer cancel()
	before := pageHeaderOf(file)
	command = strings.NewReplacer("%%", "%", "%p", filepath.Join("pg_wal", name), "%f", name).Replace(command)
	if err := runShell(ctx, command, k.a.dataDir(), k.a.archiveEnvironment()); err != nil {
		return err
	}
	if !bytes.Equal(before, pageHeaderOf(file)) { // a standby recycles old segments whatever their status
		return k.recordHole(name, name, segment)
	}
	return nil
}

func pageHeaderOf(file *os.File) []byte {
	header := make([]byte, pageHeader)
	n, _ := file.ReadAt(header, 0) // a history file may be shorter
	return header[:n]
}
