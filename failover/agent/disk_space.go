package agent

import (
	"errors"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
)

// These are the amounts of free disk space, in bytes, that are required in addition to the copied files.
const (
	backupSpareBytes = 256 << 20 // for the WAL that is written during a base backup
	rewindSpareBytes = 64 << 20  // for the files that a rewind adds; it overwrites most files in place
)

// errDiskFull means that a step ran out of disk space. The agent retries the step, because an operator can
// free space.
var errDiskFull = errors.New("no space is left on the server's disk; the step will be retried")

// diskSpaceRetryInterval is the longest delay before a rewind checks the free disk space again. The check is
// cheap, so it needs no longer backoff.
const diskSpaceRetryInterval = 5 * time.Second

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
