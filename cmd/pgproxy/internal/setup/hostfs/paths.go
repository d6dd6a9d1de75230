package hostfs

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// Exists reports whether path names a file, a directory or a symbolic link. It does not follow that link.
func Exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// Resolved returns path without symbolic links, or path itself if it does not exist.
func Resolved(path string) string {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	if target, err := os.Readlink(path); err == nil { // An interrupted run may have renamed the target.
		return AbsoluteFrom(filepath.Dir(path), target)
	}
	return path
}

// ResolveLinks resolves the symbolic links in the part of an absolute path that exists.
func ResolveLinks(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	if path = filepath.Clean(path); path == "/" {
		return path
	}
	return filepath.Join(ResolveLinks(filepath.Dir(path)), filepath.Base(path))
}

// AbsoluteFrom returns path as a clean path. A relative path starts at dir.
func AbsoluteFrom(dir, path string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(dir, path)
}

// IsWithin reports whether path is dir or lies below it.
func IsWithin(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

// IsMountPoint reports whether a file system is mounted at dir.
func IsMountPoint(dir string) bool {
	var info unix.Statx_t // Only this attribute shows a bind mount within one file system.
	if unix.Statx(unix.AT_FDCWD, dir, 0, 0, &info) == nil && info.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 {
		return true
	}
	var own, parent syscall.Stat_t
	return syscall.Stat(dir, &own) == nil && syscall.Stat(filepath.Dir(dir), &parent) == nil && own.Dev != parent.Dev
}

// UnusedName returns path with the suffix, and with a number if that name exists.
func UnusedName(path, suffix string) string {
	name := path + suffix
	for n := 2; Exists(name); n++ {
		name = path + suffix + "-" + strconv.Itoa(n)
	}
	return name
}
