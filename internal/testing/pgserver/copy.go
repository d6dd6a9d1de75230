package pgserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// CopyData copies the data directory of a stopped server, preserving owners and modes.
func CopyData(ctx context.Context, from, to string) error {
	err := filepath.WalkDir(from, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		return copyEntry(path, to+strings.TrimPrefix(path, from), entry)
	})
	if err != nil {
		return fmt.Errorf("copy data directory: %w", err)
	}
	return nil
}

// copyEntry copies one directory entry. It cannot use hard links, because PostgreSQL modifies its files in
// place.
func copyEntry(from, to string, entry fs.DirEntry) error {
	info, err := entry.Info()
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	switch {
	case entry.IsDir():
		if err := os.Mkdir(to, info.Mode().Perm()); err != nil {
			return err
		}
	case entry.Type() == fs.ModeSymlink: // a tablespace or a relocated pg_wal
		target, err := os.Readlink(from)
		if err != nil {
			return err
		}
		if err := os.Symlink(target, to); err != nil {
			return err
		}
	default:
		if err := copyFile(from, to, info); err != nil {
			return err
		}
	}
	return os.Lchown(to, int(owner.Uid), int(owner.Gid))
}

// copyFile copies a file and preserves its holes, using a reflink if the file system supports that. It avoids
// package os, which would make 50% more system calls for each of the 1,300 files in a data directory.
func copyFile(from, to string, info fs.FileInfo) error {
	in, err := unix.Open(from, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: from, Err: err}
	}
	defer unix.Close(in)
	out, err := unix.Open(to, unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY|unix.O_CLOEXEC, uint32(info.Mode().Perm()))
	if err != nil {
		return &fs.PathError{Op: "create", Path: to, Err: err}
	}
	defer unix.Close(out)
	if err := copyContent(out, in, info); err != nil {
		return &fs.PathError{Op: "write", Path: to, Err: err}
	}
	return nil
}

func copyContent(out, in int, info fs.FileInfo) error {
	size := info.Size()
	if blocks := info.Sys().(*syscall.Stat_t).Blocks; blocks*512 >= size {
		return copyRange(out, in, 0, size)
	}
	for end := int64(0); end < size; {
		start, err := unix.Seek(in, end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			break // the rest of the file is a hole
		}
		if err != nil {
			return err
		}
		if end, err = unix.Seek(in, start, unix.SEEK_HOLE); err != nil {
			return err
		}
		if err := copyRange(out, in, start, end); err != nil {
			return err
		}
	}
	return unix.Ftruncate(out, size)
}

func copyRange(out, in int, start, end int64) error {
	to := start
	for start < end {
		n, err := unix.CopyFileRange(in, &start, out, &to, int(end-start), 0)
		if errors.Is(err, unix.EXDEV) { // the files are on different file systems
			if _, err := unix.Seek(out, to, io.SeekStart); err != nil {
				return err
			}
			n, err = unix.Sendfile(out, in, &start, int(end-start))
			to += int64(n)
		}
		if err != nil {
			return err
		}
		if n == 0 {
			return io.ErrUnexpectedEOF
		}
	}
	return nil
}
