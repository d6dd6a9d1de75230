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

// What is needed beside the files that are copied, in bytes.
const (
	backupSpareBytes = 256 << 20 // the log that is written while a copy is made
	rewindSpareBytes = 64 << 20  // what a rewind adds: most files are there already, and are written over
)

// errFull is not final: somebody will make room.
var errDiskFull = errors.New("no space is left on its disk; it is tried again")

// roomError says that there is too little room to begin.
type diskSpaceError struct{ text string }

func (e *diskSpaceError) Error() string { return e.text }

// roomWait is how often a rewind looks whether there is room by now: that costs nothing.
const diskSpaceRetryInterval = 5 * time.Second

// free returns the bytes that a directory's file system has for us.
func freeBytes(dir string) (uint64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, fmt.Errorf("look at the space of %s: %w", dir, err)
	}
	return st.Bavail * uint64(st.Bsize), nil
}

// checkRoom returns an error that is not final when a file system has less room than is needed: somebody
// will make some.
func checkDiskSpace(dir, what string, bytes uint64) error {
	has, err := freeBytes(dir)
	if err != nil {
		return err
	}
	if has < bytes {
		// What is free changes all the time, and each other text is another event.
		needed := fmt.Sprintf("%d MB", bytes>>20)
		if bytes >= 1<<30 {
			needed = fmt.Sprintf("%d GB", (bytes+1<<30-1)>>30)
		}
		return &diskSpaceError{fmt.Sprintf("too little space for %s in %s: %s are needed, and less is free", what, dir, needed)}
	}
	return nil
}

// finalUnlessFull makes the error of a program final, or returns errFull when it has found no space. One that could not be
// started because this host has run out of something is not final either.
func finalUnlessFull(err error) error {
	if exhaustion.Caused(err) || errors.Is(err, syscall.EAGAIN) { // no further process
		return err
	}
	if strings.Contains(err.Error(), "No space left on device") {
		return errDiskFull
	}
	return &finalError{err}
}
