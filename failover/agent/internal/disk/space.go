package disk

import (
	"fmt"

	"golang.org/x/sys/unix"
)

const (
	// fullBytes is the free space below which a disk counts as full, because PostgreSQL cannot create
	// another WAL segment.
	fullBytes = 16 << 20
	// fillingPercent is the percentage of free space below which a disk counts as nearly full.
	fillingPercent = 5
)

// SpaceError means that there is too little free disk space to begin a step. The agent retries the step, because an
// operator can free space.
type SpaceError struct{ text string }

func (e *SpaceError) Error() string { return e.text }

// freeBytes returns the space that is available to unprivileged users on the file system of dir.
func freeBytes(dir string) (uint64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, fmt.Errorf("read the free space of %s: %w", dir, err)
	}
	return st.Bavail * uint64(st.Bsize), nil
}

// CheckSpace returns a SpaceError if the file system of dir has less than the given number of bytes
// free.
func CheckSpace(dir, what string, bytes uint64) error {
	has, err := freeBytes(dir)
	if err != nil {
		return err
	}
	if has < bytes {
		// Leave the free space out of the message. It changes constantly, and each new text would add an
		// entry to the cluster's event log.
		needed := fmt.Sprintf("%d MB", bytes>>20)
		if bytes >= 1<<30 {
			needed = fmt.Sprintf("%d GB", (bytes+1<<30-1)>>30)
		}
		return &SpaceError{fmt.Sprintf("not enough free space for %s in %s: %s are needed", what, dir, needed)}
	}
	return nil
}

// Full checks the file systems of dirs. full describes one that is full or read-only, and filling is the
// path of a directory whose disk is nearly full. Either may be "".
func Full(dirs []string) (full, filling string) {
	for _, d := range dirs {
		var st unix.Statfs_t
		if unix.Statfs(d, &st) != nil || st.Blocks == 0 {
			continue
		}
		switch free := st.Bavail * uint64(st.Bsize); {
		case st.Flags&unix.ST_RDONLY != 0:
			full = "the file system of " + Resolve(d) + " is read-only"
		case free < fullBytes:
			full, filling = "the disk of "+Resolve(d)+" is full", Resolve(d)
		case st.Bavail*100/st.Blocks < fillingPercent:
			filling = Resolve(d)
		}
	}
	return full, filling
}
