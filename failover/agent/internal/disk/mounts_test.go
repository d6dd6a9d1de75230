package disk

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/fakeproc"
	"github.com/pgproxy/pgproxy/internal/host/volumes"
)

// TestMountPoint checks that a mount point that prevents renaming or emptying a directory is detected before
// a base backup begins.
func TestMountPoint(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	data, wal := filepath.Join(dir, "a disk"), filepath.Join(dir, "data", "pg_wal")
	for _, d := range []string{data, wal} {
		if err := os.MkdirAll(d, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	container := fakeproc.Start(t, fmt.Sprintf("mount --bind '%[1]s' '%[1]s'; mount --bind %[2]s %[2]s; echo here; exec cat", data, wal), fakeproc.OwnMounts())
	table := fmt.Sprintf("/proc/%d/mountinfo", container)
	for _, d := range []string{data, wal, filepath.Dir(wal)} {
		if itself, err := IsMountPoint(volumes.MountInfo, d); itself || err != nil {
			t.Errorf("%s: %t, %v", d, itself, err)
		}
		itself, err := IsMountPoint(table, d)
		if below := d == filepath.Dir(wal); itself == below || (err != nil) != below {
			t.Errorf("%s is a mount point: %t, %v", d, itself, err)
		}
	}
}
