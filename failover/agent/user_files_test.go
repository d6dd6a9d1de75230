package agent

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
)

// TestForeignSurvives checks that user files survive a rewind, which copies the source's files and removes
// all others. They must also survive the removal of the old directory after a rebuild.
func TestForeignSurvives(t *testing.T) {
	a := idleAgent(t)
	dir := filepath.Join(t.TempDir(), "data")
	write := func(name string, size int) {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, make([]byte, size), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for name, size := range map[string]int{
		"PG_VERSION": 1, "base/1": maxConfigFileSize + 1, "postgresql.conf": 9, "dumps/sunday": maxConfigFileSize + 1, "dumps/notes": 5, "log/today": 7, "autoprewarm.blocks": maxConfigFileSize + 1,
	} {
		write(name, size)
	}
	if err := a.files.saveConfiguration(dir, &local.Layout{}); err != nil {
		t.Fatal(err)
	}
	if err := a.putAsideUserFiles(dir); err != nil {
		t.Fatal(err)
	}
	if disk.Exists(filepath.Join(dir, "dumps")) || disk.Exists(filepath.Join(dir, "log")) || !disk.Exists(filepath.Join(dir, "autoprewarm.blocks")) {
		t.Error("not all is put aside, or too much")
	}
	write("dumps/source", maxConfigFileSize+1)
	write("log/source", 1)
	write("postgresql.conf", 99)
	if err := a.files.removeSourceFiles(dir); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the call must be repeatable
		if err := restoreUserFiles(dir); err != nil {
			t.Fatal(err)
		}
		if err := a.files.copyBackConfiguration(dir); err != nil {
			t.Fatal(err)
		}
	}
	check := func(want map[string]int) {
		t.Helper()
		for name, size := range want {
			info, err := os.Stat(filepath.Join(dir, name))
			if size < 0 && err == nil || size >= 0 && (err != nil || info.Size() != int64(size)) {
				t.Errorf("%s: %v, want %d bytes", name, err, size)
			}
		}
	}
	check(map[string]int{
		"dumps/sunday": maxConfigFileSize + 1, "dumps/notes": 5, "log/today": 7, "postgresql.conf": 9, "dumps/source": -1, "log/source": -1, "dumps/notes.before": -1,
	})

	// A base backup has replaced the directory, and its server logs to a file of the same name.
	if err := os.Rename(dir, dir+oldSuffix); err != nil {
		t.Fatal(err)
	}
	write("PG_VERSION", 1)
	write("log/today", 3)
	if err := a.files.setSwap(&swap{Phase: swapDone, Dirs: []string{dir}}); err != nil {
		t.Fatal(err)
	}
	if err := a.removeLeftovers(); err != nil || disk.Exists(dir+oldSuffix) {
		t.Errorf("the old directory: %v", err)
	}
	check(map[string]int{"dumps/sunday": maxConfigFileSize + 1, "log/today": 3, "log/today.before": 7})
}
