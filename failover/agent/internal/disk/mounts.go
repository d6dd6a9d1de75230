package disk

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/host/volumes"
)

// NoSiblingError means that a directory is a mount point, or that its parent is not writable.
type NoSiblingError struct{ error }

func (e NoSiblingError) Unwrap() error { return e.error }

// CheckSibling returns an error if no directory can be created next to dir and renamed to replace it.
func CheckSibling(dir string) error {
	itself, err := IsMountPoint(volumes.MountInfo, dir)
	if err != nil {
		return err
	}
	if itself {
		return NoSiblingError{errors.New("it is a mount point")}
	}
	if err := unix.Access(filepath.Dir(dir), unix.W_OK|unix.X_OK); err != nil {
		return NoSiblingError{err}
	}
	return nil
}

// IsMountPoint reports whether dir is a mount point. It returns an error if there is a mount point below dir,
// because that can be neither moved nor removed.
func IsMountPoint(table, dir string) (itself bool, err error) {
	points, err := volumes.MountPoints(table)
	for _, point := range slices.Sorted(maps.Keys(points)) {
		if strings.HasPrefix(point, dir+"/") {
			return false, fmt.Errorf("a rebuild cannot replace %s, because %s is a mount point: mount that disk elsewhere, and create a symbolic link to a directory on it",
				dir, point)
		}
		itself = itself || point == dir
	}
	return itself, err
}

// Device returns the number of the file system that holds path.
func Device(path string) (uint64, error) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, fmt.Errorf("examine directory: %w", err)
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, fmt.Errorf("cannot determine which file system holds the directory %s", path)
	}
	return uint64(st.Dev), nil
}
