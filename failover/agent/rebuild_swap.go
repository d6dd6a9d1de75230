package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/host/volumes"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// These suffixes name the siblings of a directory that a rebuild replaces. A directory with newSuffix holds a
// base backup that no server has run on. A directory with oldSuffix holds the replaced data, and is removed
// once the rebuilt server streams.
const (
	newSuffix = ".pgproxy-new"
	oldSuffix = ".pgproxy-old"
)

// swap is the persistent record of a rebuild in progress. It is written before each phase.
type swap struct {
	Recovery uint64    `json:"recovery,omitempty"` // ID of the cluster.Recovery that requested the rebuild, or 0
	Phase    swapPhase `json:"phase"`
	InPlace  bool      `json:"in_place,omitempty"`
	// Dirs are the directories that the rebuild replaces: external tablespaces, an external pg_wal, and
	// always last the data directory.
	Dirs []string `json:"dirs"`
	// Command is true if agent.rebuild_command fills the directories. It continues with incomplete ones.
	Command bool `json:"command,omitempty"`
	// LinkedFrom is the old major version's data directory if the new directories share its table files (S14), or "".
	LinkedFrom string `json:"linked_from,omitempty"`
	// OldControl is the control file in LinkedFrom at the time of its check.
	OldControl []byte `json:"old_control,omitempty"`
	// Replay is what the new directories have to replay. It is set when they are complete.
	Replay plan.Replay `json:"replay,omitzero"`
}

// suffix returns what is appended to Dirs to name the directories that the rebuild fills.
func (s *swap) suffix() string {
	if s.InPlace {
		return ""
	}
	return newSuffix
}

type swapPhase string

const (
	swapCopying swapPhase = "copying" // the new directories are incomplete
	swapMoving  swapPhase = "moving"  // the new directories are complete and are being moved into place
	swapDone    swapPhase = "done"    // the new directories are in place; the old ones remain until the server streams
)

func (f files) swap() (*swap, error) { return disk.ReadJSON[swap](f.path("rebuild.json")) }

func (f files) setSwap(s *swap) error {
	if s == nil {
		return disk.Remove(f.path("rebuild.json"))
	}
	return disk.WriteJSON(f.path("rebuild.json"), s)
}

// resumeRebuild completes or rolls back a rebuild that was interrupted when pgproxy was killed. It runs when
// the agent starts. If it fails, the work is left to the next rebuild, or to the cleanup that runs once the
// server streams.
func (a *Agent) resumeRebuild() error {
	s, err := a.files.swap()
	if err != nil {
		return err
	}
	dir := a.server.DataDir()
	for _, d := range []string{dir, dir + newSuffix} {
		if err := killBaseBackups(d); err != nil {
			return err
		}
	}
	running, err := pgproc.In(dir)
	if err != nil {
		return err
	}
	switch {
	case s == nil:
		// No rebuild is recorded. Remove any leftover base backup, which is safe because no server has run on
		// it.
		return removeAll(dir + newSuffix)
	case s.Phase == swapMoving && disk.Exists(dir+newSuffix) && len(running) > 0:
		// The old server has been started again, so discard the base backup. Nothing has been moved yet,
		// because the old data directory is the first to be renamed.
		a.log.Warn("rebuild: the old server is running again; removing the base backup", "after", "an interruption")
		return a.removeNewDirs(s)
	case s.Phase == swapMoving:
		a.log.Info("rebuild: replacing the old directories with the new ones", "after", "an interruption")
		// If moving the directories fails, the next rebuild step retries it in finishMove.
		return a.moveIntoPlace(s)
	case s.Phase == swapCopying && !s.InPlace && !s.Command:
		a.log.Info("rebuild: removing the incomplete base backup", "after", "an interruption")
		return a.removeNewDirs(s)
	}
	// There is nothing to clean up. Either the rebuild is done, or agent.rebuild_command continues it, or it was
	// an in-place rebuild, whose marker file makes the agent repeat it.
	return nil
}

// removeNewDirs removes the new directories of a rebuild. It first records them as incomplete, in case the
// removal is interrupted.
func (a *Agent) removeNewDirs(s *swap) error {
	a.restorer.stop()
	if s.Phase == swapMoving || s.Command {
		s.Phase, s.Command = swapCopying, false
		if err := a.files.setSwap(s); err != nil {
			return err
		}
	}
	for _, d := range s.Dirs {
		if err := removeAll(d + newSuffix); err != nil {
			return err
		}
	}
	return a.files.setSwap(a.leftoversOf(s))
}

// leftoversOf returns the record to keep after the new directories of s have been removed. The record lists
// the old directories of an earlier rebuild whose server never streamed. It is nil if there are none.
func (a *Agent) leftoversOf(s *swap) *swap {
	for _, d := range s.Dirs {
		if disk.Exists(d + oldSuffix) {
			return &swap{Phase: swapDone, Dirs: s.Dirs}
		}
	}
	return nil
}

// missingDirError means that neither a directory nor its replacement exists.
type missingDirError struct{ dir string }

func (e *missingDirError) Error() string {
	return e.dir + " does not exist: its disk may not be mounted"
}

// checkDirs returns a missingDirError if a directory of the rebuild exists neither under its own name nor as
// a new copy. Except for the data directory, a renamed old copy is sufficient too, because the source may
// have dropped a tablespace.
func (s *swap) checkDirs() error {
	data := s.Dirs[len(s.Dirs)-1]
	for _, d := range s.Dirs {
		if !disk.Exists(d) && !disk.Exists(d+newSuffix) && (d == data || !disk.Exists(d+oldSuffix)) {
			return &missingDirError{d}
		}
	}
	return nil
}

// moveIntoPlace replaces the old directories with the new ones. It can be interrupted at any point and run
// again. The old data directory is moved away first and the new one is moved in last, so that no server can
// start in between. If a directory with oldSuffix already exists, the current directory comes from a rebuild
// that never streamed, and is removed.
func (a *Agent) moveIntoPlace(s *swap) error {
	if err := s.checkDirs(); err != nil {
		return err
	}
	if s.oldVersionHasRun() {
		return errors.Join(unusable(plan.NotLinked+": the old version was started after the check"), a.removeNewDirs(s))
	}
	data := s.Dirs[len(s.Dirs)-1]
	if disk.Exists(data + newSuffix) {
		if err := putAside(data); err != nil {
			return err
		}
	}
	// Kill any server that still runs in the old data directory. The host may have just restarted it, and it
	// would keep the port and the socket in use.
	ctx, cancel := context.WithTimeout(context.Background(), local.ImmediateShutdownTimeout)
	defer cancel()
	if err := datadir.KillAll(ctx, data+oldSuffix); err != nil {
		return fmt.Errorf("kill old server: %w", err)
	}
	if err := s.giveUpOldVersion(ctx); err != nil {
		return err
	}
	// Free the old server's shared memory, because the new server may need as much.
	pgproc.FreeMemory(data + oldSuffix)
	for _, d := range s.Dirs {
		if !disk.Exists(d + newSuffix) {
			continue
		}
		if err := putAside(d); err != nil {
			return err
		}
		if err := disk.Rename(d+newSuffix, d); err != nil {
			return err
		}
	}
	if err := errors.Join(a.files.setRebuilt(s), s.removeOldTablespaces()); err != nil {
		return err
	}
	// Clear the records of a rewind or a fence. They applied to the old data directory, not to the new one.
	if err := errors.Join(a.files.unmark(data), a.files.setFenced(false)); err != nil {
		return err
	}
	s.Phase = swapDone
	return a.files.setSwap(s)
}

func putAside(dir string) error {
	switch {
	case !disk.Exists(dir):
		return nil
	case disk.Exists(dir + oldSuffix):
		return errors.Join(rescueUserFiles(dir, dir+oldSuffix), removeAll(dir))
	}
	return disk.Rename(dir, dir+oldSuffix)
}

// removeLeftovers removes the directories that a finished or abandoned rebuild has left.
func (a *Agent) removeLeftovers() error {
	s, err := a.files.swap()
	switch {
	case err != nil || s == nil:
		return err
	case s.Phase == swapMoving, s.Phase == swapCopying && !s.InPlace:
		// The new directories belong to a rebuild that is no longer wanted.
		if err := a.removeNewDirs(s); err != nil {
			return err
		}
	}
	data := s.Dirs[len(s.Dirs)-1]
	if disk.Exists(data+oldSuffix) && disk.Exists(data) {
		names, err := userFiles(data + oldSuffix)
		if err == nil {
			err = moveUserFiles(data+oldSuffix, data, names)
		}
		if err != nil {
			return err
		}
	}
	for _, d := range s.Dirs {
		if err := removeAll(d + oldSuffix); err != nil {
			return err
		}
	}
	return a.files.setSwap(nil)
}

// removeAll removes a directory and its contents.
func removeAll(dir string) error {
	if err := os.RemoveAll(dir); err != nil {
		return fmt.Errorf("remove directory: %w", err)
	}
	return nil
}

// emptyDir removes the contents of dir. It keeps dir itself, which may be a mount point.
func emptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("empty directory: %w", err)
	}
	for _, e := range entries {
		if err := removeAll(filepath.Join(dir, e.Name())); err != nil {
			return err
		}
	}
	return nil
}

// checkRefillable returns an error if dir cannot be emptied, or cannot be created, for an in-place rebuild.
// As a side effect, it removes empty subdirectories that this user cannot access.
func checkRefillable(dir string) error {
	if _, err := disk.IsMountPoint(volumes.MountInfo, dir); err != nil {
		return err
	}
	there := dir
	for !disk.Exists(there) {
		there = filepath.Dir(there)
	}
	const all = unix.R_OK | unix.W_OK | unix.X_OK
	if err := unix.Access(there, all); err != nil {
		return fmt.Errorf("no data was removed, because the base backup could not be written to %s: %s: %w", dir, there, err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("examine directory: %w", err)
	}
	for _, e := range entries {
		// lost+found belongs to root, and pg_basebackup requires an empty directory. Removing it is safe,
		// because fsck recreates it.
		path := filepath.Join(dir, e.Name())
		if e.IsDir() && unix.Access(path, all) != nil && os.Remove(path) != nil {
			return fmt.Errorf("no data was removed, because %s belongs to another user and is not empty; move it elsewhere", path)
		}
	}
	return nil
}

// checkReplaceable returns an error if a rebuild could not create a sibling of each of this server's
// directories and swap it in.
func (a *Agent) checkReplaceable() error {
	data := a.server.DataDir()
	for _, link := range datadir.ServerDirs(data) {
		if dir := disk.Resolve(link); link == data || dir != link {
			if err := a.checkSiblingDir(dir); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkSiblingDir returns an error if no base backup can be created next to dir and renamed to replace it.
func (a *Agent) checkSiblingDir(dir string) error {
	err := disk.CheckSibling(dir)
	if refused, ok := errors.AsType[disk.NoSiblingError](err); ok {
		return final("cannot create a base backup next to %s: %w; %s", dir, refused, a.inPlaceHint())
	}
	return err
}

// killBaseBackups kills the pg_basebackup processes that a killed pgproxy left writing into dir.
// pg_basebackup dies with pgproxy, but its child that receives WAL does not exit immediately, and would write
// into the next backup.
func killBaseBackups(dir string) error {
	all, err := pgproc.All()
	if err != nil {
		return err
	}
	for _, pid := range all {
		args := pgproc.Args(pid)
		if len(args) == 0 || filepath.Base(args[0]) != "pg_basebackup" ||
			// Leave other processes alone, including an operator's own pg_basebackup.
			!slices.Contains(args, dir) || !slices.Contains(args, "--label="+backupLabel) {
			continue
		}
		if err := datadir.Signal(pid, syscall.SIGKILL); err != nil {
			return err
		}
	}
	return nil
}
