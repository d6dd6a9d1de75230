package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// This file keeps a restore away from directories that another process is filling.

// quietPeriod is how long the server's directories must stay unchanged.
const quietPeriod = 3 * time.Second

// copyPrograms fill a directory that they name or work in, and may have no file open while they wait for their source.
var copyPrograms = []string{"barman", "barman-cloud-restore", "wal-g", "pg_basebackup", "pg_combinebackup", "pg_probackup", "rsync", "tar", "cp", "scp", "mv"}

// checkNoWriter returns an error if another process may be writing into the places. The server must be stopped. It
// compares two listings, because the clock of a file server may differ from this host's.
func (r *Command) checkNoWriter(ctx context.Context) error {
	const advice = "; wait for the backup tool, or end it"
	owner, places := r.server.Owner, r.record.Places
	before, err := hostfs.CallAs(owner, listChanges, places)
	if err != nil {
		return err
	}
	if !sleep.For(ctx, cmp.Or(r.quietPeriod, quietPeriod)) {
		return ctx.Err()
	}
	// Without CAP_SYS_PTRACE, root sees only its own processes.
	for _, user := range []hostfs.Owner{{}, owner} {
		if writer, err := hostfs.CallAs(user, findWriter, places); err != nil {
			return err
		} else if writer != "" {
			return errors.New(writer + advice)
		}
	}
	after, err := hostfs.CallAs(owner, listChanges, places)
	for path, now := range after {
		if before[path] != now {
			return fmt.Errorf("another process has just changed %s%s", path, advice)
		}
	}
	return err
}

// A change identifies the last change of a file.
type change struct {
	at   syscall.Timespec // ctime, because tools restore the time of modification
	size int64
}

// contains reports whether a path is the place's directory, or belongs to the server's entries in it.
func (p place) contains(path string) bool {
	return path == p.Dir || strings.HasPrefix(path, p.Dir+"/"+p.Prefix)
}

// listChanges returns the last change of each file and directory in the places.
func listChanges(places []place) (all map[string]change, err error) {
	all = map[string]change{}
	for _, p := range places {
		err = errors.Join(err, filepath.WalkDir(p.Dir, func(path string, _ fs.DirEntry, err error) error {
			var stat syscall.Stat_t
			if p.contains(path) && syscall.Lstat(path, &stat) == nil {
				all[path] = change{stat.Ctim, stat.Size}
			}
			if errors.Is(err, fs.ErrPermission) { // such as lost+found
				return nil
			}
			return hostfs.IgnoreMissing(err)
		}))
	}
	return all, err
}

// findWriter describes a process that writes into the places, or returns "".
func findWriter(places []place) (string, error) {
	inside := func(path string) bool {
		return slices.ContainsFunc(places, func(p place) bool { return p.contains(path) })
	}
	pids, err := pgproc.All()
	for _, pid := range pids {
		process := "/proc/" + strconv.Itoa(pid)
		args := pgproc.Args(pid)
		if len(args) == 0 { // The process has exited, or is a thread of the kernel.
			continue
		}
		program := filepath.Base(args[0])
		if script := slices.IndexFunc(args[1:], filepath.IsAbs); script >= 0 && strings.HasPrefix(program, "python") {
			program = filepath.Base(args[1+script])
		}
		for _, f := range pgproc.OpenFiles(pid) {
			if inside(f.Path) && f.Writable() && pgproc.SameFile(f.Link, f.Path) {
				return fmt.Sprintf("process %d (%q) is writing to %s", pid, program, f.Path), nil
			}
		}
		cwd, _ := os.Readlink(process + "/cwd")
		names := func(arg string) bool {
			path := strings.TrimPrefix(arg[strings.LastIndexByte(arg, '=')+1:], "-D")
			return inside(hostfs.ResolveLinks(hostfs.AbsoluteFrom(cmp.Or(cwd, "/"), path)))
		}
		copies := slices.Contains(copyPrograms, program) && slices.ContainsFunc(args[1:], names)
		restores := program == "pgbackrest" && restoresInto(args, places[0].Dir)
		// A container can have another directory with the same name.
		if (copies || restores) && pgproc.SameFile(process+"/root"+places[0].Dir, places[0].Dir) {
			return fmt.Sprintf("process %d (%q) is still working in the server's directories", pid, program), nil
		}
	}
	return "", err
}

// restoresInto reports whether pgBackRest with these arguments may write into a data directory, which it usually takes
// from its configuration file. Without an option to overwrite, it begins only in an empty directory.
func restoresInto(args []string, dir string) bool {
	for _, arg := range args {
		if named, ok := strings.CutPrefix(arg, "--pg1-path="); ok && hostfs.Resolved(named) != dir {
			return false
		}
	}
	restores := slices.Contains(args, "restore") || slices.Contains(args, "restore:local")
	overwrites := slices.Contains(args, "--delta") || slices.Contains(args, "--force")
	return restores && (overwrites || pgBackRestMarker(dir) != "")
}
