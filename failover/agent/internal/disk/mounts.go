package disk

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// NoSiblingError means that a directory is a mount point, or that its parent is not writable.
type NoSiblingError struct{ error }

func (e NoSiblingError) Unwrap() error { return e.error }

// CheckSibling returns an error if no directory can be created next to dir and renamed to replace it.
func CheckSibling(dir string) error {
	itself, err := IsMountPoint(MountTable, dir)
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

// MountTable is the file that lists the mount points that this process sees (proc_pid_mountinfo(5)).
const MountTable = "/proc/self/mountinfo"

var mountEscapes = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// IsMountPoint reports whether dir is a mount point. It returns an error if there is a mount point below dir,
// because that can be neither moved nor removed.
func IsMountPoint(table, dir string) (itself bool, err error) {
	content, err := os.ReadFile(table)
	if err != nil {
		return false, fmt.Errorf("list mount points: %w", err)
	}
	for line := range strings.Lines(string(content)) {
		point := mountEscapes.Replace(strings.Fields(line)[4])
		if strings.HasPrefix(point, dir+"/") {
			return false, fmt.Errorf("a rebuild cannot replace %s, because %s is a mount point: mount that disk elsewhere, and create a symbolic link to a directory on it",
				dir, point)
		}
		itself = itself || point == dir
	}
	return itself, nil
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
