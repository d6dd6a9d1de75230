package disk

import (
	"cmp"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// fillingPercent is the percentage of free space below which a disk counts as nearly full.
const fillingPercent = 5

// defaultSegment is the size of a WAL segment unless initdb was given another one.
const defaultSegment = 16 << 20

// SpaceError means that there is too little free disk space to begin a step. The agent retries the step, because an
// operator can free space.
type SpaceError struct{ text string }

func (e *SpaceError) Error() string { return e.text }

// Space returns the bytes that are available to unprivileged users on the file system of dir, and its size.
func Space(dir string) (free, total uint64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, fmt.Errorf("read the free space of %s: %w", dir, err)
	}
	return st.Bavail * uint64(st.Bsize), st.Blocks * uint64(st.Bsize), nil
}

// CheckSpace returns a SpaceError if the file system of dir has less than the given number of bytes
// free.
func CheckSpace(dir, what string, bytes uint64) error {
	has, _, err := Space(dir)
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
// path of a directory whose disk is nearly full. Either may be "". segment is the size of a WAL segment, or 0 if
// it is unknown. The disk of pg_wal is full if PostgreSQL cannot create another segment there.
func Full(dirs []string, segment uint64) (full, filling string) {
	for _, d := range dirs {
		var st unix.Statfs_t
		if unix.Statfs(d, &st) != nil || st.Blocks == 0 {
			continue
		}
		unit := uint64(defaultSegment)
		if filepath.Base(d) == "pg_wal" {
			unit = cmp.Or(segment, unit)
		}
		switch free := st.Bavail * uint64(st.Bsize); {
		case st.Flags&unix.ST_RDONLY != 0:
			full = "the file system of " + Resolve(d) + " is read-only"
		case free < unit:
			full, filling = "the disk of "+Resolve(d)+" is full", Resolve(d)
		case st.Bavail*100/st.Blocks < fillingPercent, free < 2*unit:
			filling = Resolve(d)
		}
	}
	return full, filling
}
