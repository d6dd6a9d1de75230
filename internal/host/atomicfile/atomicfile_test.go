package atomicfile

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
)

func check(t *testing.T, path, content string, mode fs.FileMode) {
	t.Helper()
	got, readErr := os.ReadFile(path)
	info, err := os.Lstat(path)
	if err := errors.Join(readErr, err); err != nil {
		t.Fatal(err)
	}
	if string(got) != content || info.Mode() != mode {
		t.Errorf("%s has %q with mode %v, want %q with mode %v", path, got, info.Mode(), content, mode)
	}
	if _, err := os.Lstat(path + tempSuffix); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Lstat of the temporary file = %v, want %v", err, fs.ErrNotExist)
	}
}

func TestLinksAreReplaced(t *testing.T) {
	for _, link := range []func(target, name string) error{os.Symlink, os.Link} {
		dir := t.TempDir()
		path, other := filepath.Join(dir, "file"), filepath.Join(dir, "other")
		if err := errors.Join(Write(other, []byte("other"), 0o400), link(other, path), link(other, path+tempSuffix), Write(path, []byte("new"), 0o600)); err != nil {
			t.Fatal(err)
		}
		check(t, path, "new", 0o600)
		check(t, other, "other", 0o400)
	}
}

func TestFailureKeepsTheOldFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if err := Replace(path, strings.NewReader("old"), 0o600, func(f *os.File) error { return f.Chmod(0o664) }); err != nil {
		t.Fatal(err)
	}
	if err := Replace(path, io.MultiReader(strings.NewReader("half"), iotest.ErrReader(syscall.EIO)), 0o600, nil); !errors.Is(err, syscall.EIO) {
		t.Errorf("Replace with failing content = %v, want %v", err, syscall.EIO)
	}
	if err := Replace(path, strings.NewReader("new"), 0o600, func(*os.File) error { return syscall.EPERM }); !errors.Is(err, syscall.EPERM) {
		t.Errorf("Replace with a failing finish = %v, want %v", err, syscall.EPERM)
	}
	check(t, path, "old", 0o664)
}

func TestDirectoryThatCannotBeSynced(t *testing.T) {
	if err := SyncDir("/proc"); err != nil {
		t.Errorf("SyncDir(/proc) = %v, want nil", err)
	}
}
