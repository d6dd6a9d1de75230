package agent

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/exhaustion"
)

// These are the amounts of free disk space, in bytes, that are required in addition to the copied files.
const (
	backupSpareBytes = 256 << 20 // for the WAL that is written during a base backup
	rewindSpareBytes = 64 << 20  // for the files that a rewind adds; it overwrites most files in place
)

// errDiskFull means that a step ran out of disk space. The agent retries the step, because an operator can
// free space.
var errDiskFull = errors.New("no space is left on the server's disk; the step will be retried")

// diskSpaceError means that there is too little free disk space to begin a step.
type diskSpaceError struct{ text string }

func (e *diskSpaceError) Error() string { return e.text }

// diskSpaceRetryInterval is the longest delay before a rewind checks the free disk space again. The check is
// cheap, so it needs no longer backoff.
const diskSpaceRetryInterval = 5 * time.Second

// freeBytes returns the space that is available to unprivileged users on the file system of dir.
func freeBytes(dir string) (uint64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, fmt.Errorf("read the free space of %s: %w", dir, err)
	}
	return st.Bavail * uint64(st.Bsize), nil
}

// checkDiskSpace returns a diskSpaceError if the file system of dir has less than the given number of bytes
// free. The agent retries a step that fails with this error, because an operator can free space.
func checkDiskSpace(dir, what string, bytes uint64) error {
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
		return &diskSpaceError{fmt.Sprintf("not enough free space for %s in %s: %s are needed", what, dir, needed)}
	}
	return nil
}

// finalUnlessFull wraps the error of a command in a finalError, so that the step is not retried. There are
// two exceptions. If the command ran out of disk space, it returns errDiskFull. If the host lacked a resource
// to start the command, it returns err unchanged.
func finalUnlessFull(err error) error {
	if exhaustion.Caused(err) || errors.Is(err, syscall.EAGAIN) { // EAGAIN means that the process limit was reached
		return err
	}
	if strings.Contains(err.Error(), "No space left on device") {
		return errDiskFull
	}
	return &finalError{err}
}
