// Package inputlimit limits the memory, time and error output that reading a configuration file can cause. It
// has limits on the file's size, its included files, its regular expressions and the number of reported
// errors. docs/configuration.md lists the main limits.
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

// pipeTimeout is the timeout for reading the whole content of a pipe, such as /dev/stdin.
const pipeTimeout = 10 * time.Second

// ErrTooLong is wrapped in the error that is returned for input above its size limit.
var ErrTooLong = errors.New("longer than")

// Open opens a file for reading. If the file is a pipe, Open does not wait for a writer, and reads fail after
// pipeTimeout.
func Open(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err == nil {
		_ = f.SetReadDeadline(time.Now().Add(pipeTimeout)) // fails harmlessly for a regular file
	}
	return f, err
}

// ReadFile opens path with Open and reads it with ReadAll.
func ReadFile(path string, limit int) ([]byte, error) {
	f, err := Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ReadAll(f, path, limit)
}

// ReadAll reads up to limit bytes from r. If r has more, it returns the first limit+1 bytes and an error that
// wraps ErrTooLong. name identifies the input in errors.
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
