// Package inputlimit limits the memory, time and output that reading a file of the operator's can take: the file's size, the
// files that it includes, its regular expressions, and the errors that are reported about it. docs/configuration.md lists
// all limits.
package inputlimit

import (
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
	"time"
)

// MaxFile is the size limit, in bytes, of a configuration, HBA, ident, password or certificate file.
const MaxFile = 4 << 20

// pipeTimeout is how long a pipe, such as /dev/stdin, may take to deliver its content.
const pipeTimeout = 10 * time.Second

// ErrTooLong is wrapped by the error for input that exceeds its size limit.
var ErrTooLong = errors.New("longer than")

// Open opens a file for reading. It does not wait for the writer of a named pipe, and reads from a pipe fail after
// pipeTimeout.
func Open(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err == nil {
		_ = f.SetReadDeadline(time.Now().Add(pipeTimeout)) // regular files have no deadlines
	}
	return f, err
}

// ReadFile is ReadAll for the file that Open opens.
func ReadFile(path string, limit int) ([]byte, error) {
	f, err := Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ReadAll(f, path, limit)
}

// ReadAll reads up to limit bytes. If r has more, it returns the first limit+1 bytes and ErrTooLong. Errors contain name.
func ReadAll(r io.Reader, name string, limit int) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if failed, ok := errors.AsType[*os.PathError](err); ok {
		err = failed.Err
	}
	if err == nil && len(data) > limit {
		err = fmt.Errorf("%w %d bytes", ErrTooLong, limit)
	}
	if err != nil {
		return data, fmt.Errorf("read %s: %w", name, err)
	}
	return data, nil
}
