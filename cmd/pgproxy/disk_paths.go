package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/pgproxy/pgproxy/failover/drbd"
)

// maxLinks is how many symbolic links Linux follows in one path (path_resolution(7)).
const maxLinks = 40

// onlyRootWrites returns an error if a user other than root could change or replace the file at path.
func onlyRootWrites(path string) error {
	file, err := resolveAsRoot(path)
	if err != nil {
		return err
	}
	return checkOwned(file, false)
}

// safeMountPoint returns the directory that path leads to, or an error if a user other than root could make path lead
// elsewhere. Any user may own the directory itself, because it shows the owner of the mounted file system. A sticky bit on
// its parent is therefore no protection. The directory need not exist yet.
func safeMountPoint(path string) (string, error) {
	dir, err := resolveAsRoot(path)
	if err == nil {
		err = checkOwned(filepath.Dir(dir), false)
	}
	if err != nil {
		return "", fmt.Errorf("agent.storage.mount: %w", err)
	}
	return dir, nil
}

// checkBeforeMount returns a drbd.Run that refuses to run mount unless the configured path is still safe and leads to dir.
func checkBeforeMount(run drbd.Run, configured, dir string) drbd.Run {
	return func(ctx context.Context, program string, args ...string) (string, error) {
		if program == "mount" {
			now, err := safeMountPoint(configured)
			if err != nil {
				return "", err
			}
			if now != dir {
				return "", fmt.Errorf("agent.storage.mount: %s now leads to %s instead of %s: restart pgproxy-disk if that is intended", configured, now, dir)
			}
		}
		return run(ctx, program, args...)
	}
}

// resolveAsRoot resolves path one name at a time, as the kernel does. It fails unless root controls every directory and
// every link on the way. It does not check what the path finally names.
func resolveAsRoot(path string) (string, error) {
	if !filepath.IsAbs(path) {
		cwd, err := os.Getwd()
		if err != nil {
			return "", err
		}
		path = cwd + "/" + path // filepath.Join would wrongly simplify "link/.."
	}
	at, links := "/", 0
	for rest := path; rest != ""; {
		var name string
		if name, rest, _ = strings.Cut(rest, "/"); name == "" || name == "." {
			continue
		}
		if err := checkOwned(at, true); err != nil {
			return "", err
		}
		next := filepath.Join(at, name)
		target, err := os.Readlink(next)
		if err != nil { // next is not a link, or is missing; a later check reports a missing directory
			at = next
			continue
		}
		if links++; links > maxLinks {
			return "", &fs.PathError{Op: "resolve", Path: path, Err: syscall.ELOOP}
		}
		// The owner of a symbolic link can replace it only if that user can also write to the directory.
		if err := checkOwned(next, false); err != nil && checkOwned(at, false) != nil {
			return "", err
		}
		if rest = target + "/" + rest; filepath.IsAbs(target) {
			at = "/"
		}
	}
	return at, nil
}

// checkOwned returns an error unless root or the user of this process owns path and no other user can write
// to it. With stickyOK it accepts a directory such as /tmp, where other users can replace only their own
// entries.
func checkOwned(path string, stickyOK bool) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return errors.New("the owner of " + path + " is unknown")
	}
	mode := info.Mode()
	protected := mode.Perm()&0o022 == 0 || mode&fs.ModeSymlink != 0 || stickyOK && mode.IsDir() && mode&fs.ModeSticky != 0
	if stat.Uid != 0 && int(stat.Uid) != os.Getuid() || !protected {
		return fmt.Errorf("%[1]s is writable by users other than root, who could redirect the mount; use another path, or run chown root %[1]s; chmod go-w %[1]s", path)
	}
	return nil
}
