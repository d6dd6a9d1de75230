package datadir

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
)

// TestCopyOrExclusiveBackup checks that a server that crashed during an exclusive backup is not mistaken for
// a base backup.
func TestCopyOrExclusiveBackup(t *testing.T) {
	for _, c := range []struct {
		method, file string
		copied       bool
	}{
		{"streamed", "PG_VERSION", true},
		{"streamed", "postmaster.pid", true}, // a base backup that was killed right after its first start
		{"pg_start_backup", "PG_VERSION", true},
		{"pg_start_backup", "postmaster.opts", false}, // a failed start has removed postmaster.pid
	} {
		dir := t.TempDir()
		label := "START WAL LOCATION: 0/2000028 (file 000000010000000000000002)\nBACKUP METHOD: " + c.method + "\nBACKUP FROM: primary\n"
		if err := errors.Join(disk.Write(filepath.Join(dir, c.file), nil), disk.Write(filepath.Join(dir, "backup_label"), []byte(label))); err != nil {
			t.Fatal(err)
		}
		if got := IsUnstartedBackup(dir); got != c.copied {
			t.Errorf("method %s, beside %s: a copy %t", c.method, c.file, got)
		}
	}
	if IsUnstartedBackup(t.TempDir()) {
		t.Error("without a label it is a copy")
	}
}
