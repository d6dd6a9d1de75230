// Package atomicfile replaces files so that a reader, also after a crash, finds either the old or the new content.
package atomicfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// tempSuffix ends in .tmp, so that the agent takes a leftover file neither for configuration nor for WAL. Plain .tmp
// would collide with the temporary file of ALTER SYSTEM.
const tempSuffix = ".pgproxy.tmp"

// Write is like Replace for content that is in memory.
func Write(path string, content []byte, perm fs.FileMode) error {
	return Replace(path, bytes.NewReader(content), perm, nil)
}

// Replace creates or replaces the file at path, and syncs it and its directory to disk. The new file is created with
// perm (before the umask). If finish is not nil, it can change the owner or the mode before the file gets its name.
//
// A link at path or at the temporary name is replaced, and never written through. Links among the directories are
// followed, so root must switch to the user who controls them first. Calls for the same path must not overlap.
func Replace(path string, content io.Reader, perm fs.FileMode, finish func(*os.File) error) error {
	temp := path + tempSuffix
	_ = os.Remove(temp) // A crash may have left it. If it remains, OpenFile fails.
	f, err := os.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_EXCL, perm)
	if err != nil {
		return fmt.Errorf("write file: %w", err)
	}
	if _, err = io.Copy(f, content); err == nil && finish != nil {
		err = finish(f)
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(temp, path)
	}
	if err != nil {
		_ = os.Remove(temp) // The next call tries again.
		return fmt.Errorf("write file: %w", err)
	}
	return SyncDir(filepath.Dir(path))
}

// SyncDir makes the creation, renaming and removal of the entries of a directory durable. Like PostgreSQL
// (fsync_fname_ext in fd.c), it accepts a file system that cannot sync directories.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("sync directory: %w", err)
	}
	defer d.Close()
	if err := d.Sync(); err != nil && !errors.Is(err, syscall.EINVAL) {
		return fmt.Errorf("sync directory: %w", err)
	}
	return nil
}
