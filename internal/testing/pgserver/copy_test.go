package pgserver

import (
	"bytes"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestCopyKeepsHoles(t *testing.T) {
	from := t.TempDir()
	file := filepath.Join(from, "segment")
	want := make([]byte, 1<<20)
	copy(want, "first")
	copy(want[512<<10:], "middle")
	f, err := os.Create(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for _, offset := range []int64{0, 512 << 10} {
		if _, err := f.WriteAt(want[offset:offset+6], offset); err != nil {
			t.Fatal(err)
		}
	}
	if err := f.Truncate(int64(len(want))); err != nil {
		t.Fatal(err)
	}

	other, err := os.MkdirTemp("/dev/shm", "pgserver-") // a different file system
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(other)
	for _, dir := range []string{t.TempDir(), other} {
		to := filepath.Join(dir, "copy")
		if err := CopyData(t.Context(), from, to); err != nil {
			t.Fatal(err)
		}
		got, err := os.ReadFile(filepath.Join(to, "segment"))
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("copy in %s differs (%v)", dir, err)
		}
		info, err := os.Stat(filepath.Join(to, "segment"))
		if err != nil {
			t.Fatal(err)
		}
		if used := info.Sys().(*syscall.Stat_t).Blocks * 512; used > 64<<10 {
			t.Errorf("copy in %s takes %d bytes of the disk, want two pages", dir, used)
		}
	}
}
