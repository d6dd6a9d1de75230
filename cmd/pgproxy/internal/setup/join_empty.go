package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/postgres/pgdata"
)

// userObjectsQuery names an object in the current database that initdb has not created, or returns "nothing".
const userObjectsQuery = `SELECT coalesce((SELECT * FROM (
	SELECT 'the database ' || datname FROM pg_database WHERE oid >= 16384 AND datname NOT IN ('postgres', 'template0', 'template1')
	UNION ALL SELECT 'the role ' || rolname FROM pg_roles WHERE oid >= 16384
	UNION ALL SELECT 'the relation ' || relname FROM pg_class WHERE oid >= 16384
	UNION ALL SELECT 'the schema ' || nspname FROM pg_namespace WHERE oid >= 16384 AND nspname NOT LIKE 'pg\_%'
	UNION ALL SELECT 'the function ' || proname FROM pg_proc WHERE oid >= 16384
	UNION ALL SELECT 'the type ' || typname FROM pg_type WHERE oid >= 16384
	UNION ALL SELECT 'the extension ' || extname FROM pg_extension WHERE oid >= 16384
	UNION ALL SELECT 'a large object' FROM pg_largeobject_metadata) AS found LIMIT 1), 'nothing')`

// singleUserRow matches a value in the output of a server in single-user mode.
var singleUserRow = regexp.MustCompile(`(?s) = "(.*?)"\s+\(typeid`)

// isEmptyDirectory reports whether a directory is empty or missing. A new file system counts as empty.
func isEmptyDirectory(path string) bool {
	entries, err := callAs(controller(path), os.ReadDir, path)
	if owner := ownerOf(resolved(path)); errors.Is(err, fs.ErrPermission) && owner.UID != 0 { // A third user owns a parent.
		entries, err = callAs(owner, os.ReadDir, path)
	}
	if len(entries) == 1 && entries[0].Name() == "lost+found" { // Only root can list it.
		found, err := os.OpenFile(filepath.Join(path, "lost+found"), os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
		if err != nil {
			return false
		}
		defer found.Close()
		_, err = found.ReadDir(1)
		return errors.Is(err, io.EOF)
	}
	return len(entries) == 0 && (err == nil || errors.Is(err, fs.ErrNotExist))
}

// checkUnused returns an error unless the local data directory is missing, empty, or holds nothing but what
// initdb has created. It changes nothing, and does not start the server.
func checkUnused(ctx context.Context, s *Server) error { return refuseData(s, signOfUse(ctx, s)) }

// signOfUse returns the reason for the error of checkUnused, or nil.
func signOfUse(ctx context.Context, s *Server) error {
	if isEmptyDirectory(s.DataDirectory) {
		return nil
	}
	err := checkUnusedFiles(s)
	switch {
	case err != nil:
	case s.Running(ctx):
		err = checkUnusedCatalogs(func(database string) (string, error) { return s.SQL(ctx, database, userObjectsQuery) })
	default:
		err = during(ctx, "examining a copy of "+s.DataDirectory, func() error { return checkUnusedCopy(ctx, s) })
	}
	return err
}

// refuseData explains a reason why the data directory may be in use. It returns nil if the reason is nil.
func refuseData(s *Server, reason error) error {
	if reason == nil {
		return nil
	}
	return fmt.Errorf("%s may contain user data: %w\npgproxy join replaces only an unused cluster. If you do not need this one, stop its server and move the directory away",
		s.DataDirectory, reason)
}

// checkUnusedFiles looks for files that show that a cluster has been used.
func checkUnusedFiles(s *Server) error {
	dir := s.DataDirectory
	switch {
	case !exists(filepath.Join(dir, "PG_VERSION")) || !exists(filepath.Join(dir, "global", "pg_control")):
		return errors.New("it has files, but is not a complete data directory")
	case exists(filepath.Join(dir, "standby.signal")) || exists(filepath.Join(dir, "recovery.signal")) || exists(filepath.Join(dir, "backup_label")):
		return errors.New("it is a standby or a backup of another server")
	}
	return s.Owner.As(func() error { return pgdata.CheckUnused(dir) })
}

// checkUnusedCatalogs looks for objects that have no file of their own. query runs userObjectsQuery in a database.
func checkUnusedCatalogs(query func(database string) (string, error)) error {
	for _, database := range []string{"postgres", "template1"} {
		found, err := query(database)
		if err != nil {
			return fmt.Errorf("it cannot be examined: %w", err)
		}
		if found != "nothing" {
			return errors.New("it has " + found)
		}
	}
	return nil
}

// checkUnusedCopy examines a stopped cluster. It runs a server in single-user mode on a temporary copy, so that the
// cluster itself stays as it is.
func checkUnusedCopy(ctx context.Context, s *Server) error {
	dir := resolved(s.DataDirectory) + ".pgproxy-inspect"
	if !s.Owner.canWrite(ctx, filepath.Dir(dir)) {
		return fmt.Errorf("it cannot be examined while its server is stopped, because the user %s cannot make a copy next to it", s.User)
	}
	defer s.Owner.discard(dir)
	const script = `rm -rf "$2" && cp -RL "$1" "$2" && cd "$2" && rm -f postmaster.pid postgresql.conf postgresql.auto.conf && touch postgresql.conf && chmod 700 .`
	if _, err := execute(s.Owner.Command(ctx, "sh", "-c", script, "sh", resolved(s.DataDirectory), dir)); err != nil {
		return fmt.Errorf("it cannot be examined: %w", err)
	}
	return checkUnusedCatalogs(func(database string) (string, error) {
		cmd := s.Owner.Command(ctx, filepath.Join(s.BinDirectory, "postgres"), "--single", "-F", "-D", dir, "-c", "exit_on_error=on", database)
		cmd.Stdin = strings.NewReader(strings.ReplaceAll(userObjectsQuery, "\n", " ") + "\n")
		out, err := execute(cmd)
		if m := singleUserRow.FindStringSubmatch(out); m != nil {
			return m[1], err
		}
		return "", cmp.Or(err, errors.New("the server returned no result"))
	})
}

// resolved returns path without symbolic links, or path itself if it does not exist.
func resolved(path string) string {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	if target, err := os.Readlink(path); err == nil { // An interrupted run may have renamed the target.
		return absoluteFrom(filepath.Dir(path), target)
	}
	return path
}

func absoluteFrom(dir, path string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(dir, path)
}

func isMountPoint(dir string) bool {
	var info unix.Statx_t // Only this attribute shows a bind mount within one file system.
	if unix.Statx(unix.AT_FDCWD, dir, 0, 0, &info) == nil && info.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 {
		return true
	}
	var own, parent syscall.Stat_t
	return syscall.Stat(dir, &own) == nil && syscall.Stat(filepath.Dir(dir), &parent) == nil && own.Dev != parent.Dev
}

// unusedName returns path with the suffix, and with a number if that name exists.
func unusedName(path, suffix string) string {
	name := path + suffix
	for n := 2; exists(name); n++ {
		name = path + suffix + "-" + strconv.Itoa(n)
	}
	return name
}

// setAside renames the data directory if it has content, and leaves an empty directory in its place.
func (s *Server) setAside(ctx context.Context, suffix string) error {
	// Only root can list lost+found, but it must not list a directory of its own that the user has named.
	listable := s.namedByRoot || ownerOf(resolved(s.DataDirectory)).UID != 0
	empty := !exists(resolved(s.DataDirectory)) || listable && isEmptyDirectory(s.DataDirectory)
	return s.Owner.beside(ctx, s.DataDirectory, s.namedByRoot).As(func() error {
		dir, owner := resolved(s.DataDirectory), s.Owner
		if !empty {
			if err := os.Rename(dir, unusedName(dir, suffix)); err != nil {
				return err
			}
		}
		if err := makeOwnedDirectory(dir, owner, 0o700); err != nil {
			return err
		}
		return errors.Join(os.Chown(dir, owner.UID, owner.GID), os.Chmod(dir, 0o700), atomicfile.SyncDir(filepath.Dir(dir)))
	})
}

// makeOwnedDirectory creates a directory and its missing parents. It does not change existing ones.
func makeOwnedDirectory(dir string, owner Owner, mode fs.FileMode) error {
	if exists(dir) {
		return nil
	}
	if err := makeOwnedDirectory(filepath.Dir(dir), owner, mode); err != nil {
		return err
	}
	// The directory gets its name last, so that an interrupted run cannot leave it with the wrong owner.
	temporary := dir + ".pgproxy-mkdir"
	if err := os.MkdirAll(temporary, mode); err != nil {
		return err
	}
	if err := errors.Join(os.Chown(temporary, owner.UID, owner.GID), os.Chmod(temporary, mode)); err != nil {
		return err
	}
	return os.Rename(temporary, dir)
}

// giveDirectory makes a directory that root has named belong to owner. It creates a missing one.
func giveDirectory(dir string, owner Owner) error {
	return controller(dir).As(func() error {
		return errors.Join(makeOwnedDirectory(dir, owner, 0o700), os.Chown(dir, owner.UID, owner.GID), atomicfile.SyncDir(filepath.Dir(dir)))
	})
}

// isWithin reports whether path is dir or lies below it.
func isWithin(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }
