package inputlimit

import (
	"errors"
	"path/filepath"
	"syscall"
	"testing"
)

func TestEndlessFiles(t *testing.T) {
	if data, err := ReadFile("/dev/zero", 100); !errors.Is(err, ErrTooLong) || len(data) != 101 {
		t.Errorf("/dev/zero: %d bytes, %v", len(data), err)
	}
	pipe := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	if data, err := ReadFile(pipe, 100); err != nil || len(data) != 0 {
		t.Errorf("a pipe without a writer: %q, %v", data, err)
	}
}
