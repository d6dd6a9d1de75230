// Package exhaustiontest lets a test run out of file descriptors on purpose.
package exhaustiontest

import (
	"syscall"
	"testing"
)

// WithoutDescriptors calls f while the process cannot open any file.
func WithoutDescriptors(t *testing.T, f func() error) error {
	t.Helper()
	return KeepingLimit(t, func() error {
		var limit syscall.Rlimit
		if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
			t.Fatal(err)
		}
		limit.Cur = 0
		if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
			t.Fatal(err)
		}
		return f()
	})
}

// KeepingLimit calls f and then restores the process's limit on open files, which f may change.
func KeepingLimit(t *testing.T, f func() error) error {
	t.Helper()
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	err := f()
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	return err
}
