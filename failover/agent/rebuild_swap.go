package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/pgproc"
)

// Names beside a directory that a rebuild replaces. Whatever ends in newSuffix was
// never a server's; what ends in oldSuffix was one until its replacement was put in
// its place, and is removed when that streams.
const (
	newSuffix = ".pgproxy-new"
	oldSuffix = ".pgproxy-old"
)

// swap is a rebuild under way, written down before each of its phases.
type swap struct {
	Recovery uint64    `json:"recovery,omitempty"` // that it is for; 0 none
	Phase    swapPhase `json:"phase"`
	InPlace  bool      `json:"in_place,omitempty"`
	// Dirs are the directories that are replaced: tablespaces and pg_wal where they
	// lie elsewhere, then the data directory. Only the last names it.
	Dirs []string `json:"dirs"`
}

type swapPhase string

const (
	swapCopying swapPhase = "copying" // the new directories are not whole
	swapMoving  swapPhase = "moving"  // they are, and take the old ones' places
	swapDone    swapPhase = "done"    // they have; the old ones wait for the server to stream
)

func (f files) swap() (*swap, error) { return readJSON[swap](f.path("rebuild.json")) }

func (f files) setSwap(s *swap) error {
	if s == nil {
		return remove(f.path("rebuild.json"))
	}
	return writeJSON(f.path("rebuild.json"), s)
}

// resume ends or takes back what a killed pgproxy has left of a rebuild, before
// anything else is looked at. Where it fails, the next rebuild does that, or the server when it streams.
func (a *Agent) resumeRebuild() error {
	s, err := a.files.swap()
	if err != nil {
		return err
	}
	dir := a.dataDir()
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
		// Nothing is known; the name tells enough.
		return removeAll(dir + newSuffix)
	case s.Phase == swapMoving && exists(dir+newSuffix) && len(running) > 0:
		// Somebody has started the old server meanwhile. Its directory is the first to go,
		// so nothing was moved yet.
		a.log.Warn("rebuild: the old server runs again, what was copied is removed", "after", "an interruption")
		return a.removeNewDirs(s)
	case s.Phase == swapMoving:
		a.log.Info("rebuild: new directories take the places of the old", "after", "an interruption")
		return a.moveIntoPlace(s) // and finishMove tries again
	case s.Phase == swapCopying && !s.InPlace:
		a.log.Info("rebuild: what was copied is removed", "after", "an interruption")
		return a.removeNewDirs(s)
	}
	return nil // done, or a copy in place, whose marker has it made again
}

// dropCopy removes new directories. Those that were whole are not when it is interrupted.
func (a *Agent) removeNewDirs(s *swap) error {
	if s.Phase == swapMoving {
		s.Phase = swapCopying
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

// leftoversOf returns what is to be remembered of a rebuild whose copy is gone: the old
// directories of one before it that never streamed.
func (a *Agent) leftoversOf(s *swap) *swap {
	for _, d := range s.Dirs {
		if exists(d + oldSuffix) {
			return &swap{Phase: swapDone, Dirs: s.Dirs}
		}
	}
	return nil
}

// awayError is of a directory that is neither in its place nor about to be.
type missingDirError struct{ dir string }

func (e *missingDirError) Error() string { return e.dir + " is not there: its disk may not be mounted" }

// checkDirs returns an awayError when not all directories can be moved. A tablespace that the source has dropped may only have
// left its old directory.
func (s *swap) checkDirs() error {
	data := s.Dirs[len(s.Dirs)-1]
	for _, d := range s.Dirs {
		if !exists(d) && !exists(d+newSuffix) && (d == data || !exists(d+oldSuffix)) {
			return &missingDirError{d}
		}
	}
	return nil
}

// move puts the new directories into their places. It may be interrupted anywhere
// and be begun again: the data directory goes out of the way first and comes last,
// so that nothing can be started meanwhile. What is in the place of an old directory
// that is still there never streamed, and is removed.
func (a *Agent) moveIntoPlace(s *swap) error {
	if err := s.checkDirs(); err != nil {
		return err
	}
	data := s.Dirs[len(s.Dirs)-1]
	if exists(data + newSuffix) {
		if err := putAside(data); err != nil {
			return err
		}
	}
	// The host may have started the old server again just before: it would keep the port and the socket.
	ctx, cancel := context.WithTimeout(context.Background(), immediateShutdownTimeout)
	defer cancel()
	if err := killAll(ctx, data+oldSuffix); err != nil {
		return fmt.Errorf("kill old server: %w", err)
	}
	pgproc.FreeMemory(data + oldSuffix) // the new one may need as much
	for _, d := range s.Dirs {
		if !exists(d + newSuffix) {
			continue
		}
		if err := putAside(d); err != nil {
			return err
		}
		if err := rename(d+newSuffix, d); err != nil {
			return err
		}
	}
	if s.Recovery != 0 {
		if err := a.files.setRebuilt(s.Recovery); err != nil {
			return err
		}
	}
	// The marks of the old directory; the new one has none.
	if err := errors.Join(a.files.unmark(data), a.files.setFenced(false)); err != nil {
		return err
	}
	s.Phase = swapDone
	return a.files.setSwap(s)
}

func putAside(dir string) error {
	switch {
	case !exists(dir):
		return nil
	case exists(dir + oldSuffix):
		return errors.Join(rescueUserFiles(dir, dir+oldSuffix), removeAll(dir))
	}
	return rename(dir, dir+oldSuffix)
}

// removeLeftovers removes the old directories of a rebuild that has come to its end.
func (a *Agent) removeLeftovers() error {
	s, err := a.files.swap()
	switch {
	case err != nil || s == nil:
		return err
	case s.Phase == swapMoving, s.Phase == swapCopying && !s.InPlace:
		if err := a.removeNewDirs(s); err != nil { // of an attempt that nobody wants any more
			return err
		}
	}
	data := s.Dirs[len(s.Dirs)-1]
	if exists(data+oldSuffix) && exists(data) {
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

// removeAll removes a directory and all below it.
func removeAll(dir string) error {
	if err := os.RemoveAll(dir); err != nil {
		return fmt.Errorf("remove directory: %w", err)
	}
	return nil
}

// empty removes all that is in a directory, but not itself: it may be a mount point.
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

// checkRefillable tells why a directory could not be emptied and get a copy, or be made for one; nil when it can.
func checkRefillable(dir string) error {
	if _, err := isMountPoint(mountTable, dir); err != nil {
		return err
	}
	there := dir
	for !exists(there) {
		there = filepath.Dir(there)
	}
	const all = unix.R_OK | unix.W_OK | unix.X_OK
	if err := unix.Access(there, all); err != nil {
		return fmt.Errorf("nothing is removed, because %s could not get the copy: %s: %w", dir, there, err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("look at directory: %w", err)
	}
	for _, e := range entries {
		// The lost+found of a disk is root's, and pg_basebackup wants an empty directory. Who repairs the disk makes it again.
		path := filepath.Join(dir, e.Name())
		if e.IsDir() && unix.Access(path, all) != nil && os.Remove(path) != nil {
			return fmt.Errorf("nothing is removed, because %s cannot be: it is another user's, and not empty; move it elsewhere", path)
		}
	}
	return nil
}

// checkReplaceable tells why a copy could not take the place of this server's directories; nil when it can.
func (a *Agent) checkReplaceable() error {
	data := a.dataDir()
	dirs := []string{data}
	links, err := filepath.Glob(filepath.Join(data, "pg_tblspc", "*"))
	if err != nil {
		return fmt.Errorf("look at tablespaces: %w", err)
	}
	for _, link := range append(links, filepath.Join(data, "pg_wal")) {
		if dir := resolve(link); dir != link {
			dirs = append(dirs, dir)
		}
	}
	for _, dir := range dirs {
		if err := a.checkSiblingDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// checkRoomBeside tells why no copy can be made beside a directory and take its place; nil when one can.
func (a *Agent) checkSiblingDir(dir string) error {
	itself, err := isMountPoint(mountTable, dir)
	if err != nil {
		return err
	}
	if itself {
		return final("no copy can be made beside %s: it is a mount point; %s", dir, a.inPlaceHint())
	}
	if err := unix.Access(filepath.Dir(dir), unix.W_OK|unix.X_OK); err != nil {
		return final("no copy can be made beside %s: %w; %s", dir, err, a.inPlaceHint())
	}
	return nil
}

// mountTable has a line for each mount point that this process sees (proc_pid_mountinfo(5)).
const mountTable = "/proc/self/mountinfo"

var mountEscapes = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// mounted reports whether a directory is a mount point. The error names one below it, which can neither be moved nor removed.
func isMountPoint(table, dir string) (itself bool, err error) {
	content, err := os.ReadFile(table)
	if err != nil {
		return false, fmt.Errorf("look for mount points: %w", err)
	}
	for line := range strings.Lines(string(content)) {
		point := mountEscapes.Replace(strings.Fields(line)[4])
		if strings.HasPrefix(point, dir+"/") {
			return false, fmt.Errorf("no copy can take the place of %s, because %s is a mount point: mount that disk elsewhere, and make a symbolic link to a directory on it",
				dir, point)
		}
		itself = itself || point == dir
	}
	return itself, nil
}

func device(path string) (uint64, error) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, fmt.Errorf("look at directory: %w", err)
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, fmt.Errorf("look at directory %s: no device", path)
	}
	return uint64(st.Dev), nil
}
