package member

import (
	"os"
	"path/filepath"
	"testing"
)

// TestFromFirstRelease checks that a data_dir counts as the first release's only if it existed before this
// release started.
func TestFromFirstRelease(t *testing.T) {
	old, fresh := t.TempDir(), filepath.Join(t.TempDir(), "pgproxy")
	raft := func(dir string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, "raft.db"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	raft(old)
	for range 2 { // simulate two starts
		for _, dir := range []string{old, fresh} {
			if err := writeReleaseFile(dir, "1.0.0"); err != nil {
				t.Fatal(err)
			}
			if got := fromFirstRelease(dir); got != (dir == old) {
				t.Errorf("%s is from the first release: %v", dir, got)
			}
		}
		raft(fresh)
	}
}
