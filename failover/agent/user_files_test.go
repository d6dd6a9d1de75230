package agent

import (
	"errors"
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

// TestRescueUserFiles checks that the user's files leave a directory that is about to be removed, and replace no other file.
func TestRescueUserFiles(t *testing.T) {
	root := t.TempDir()
	for name, text := range map[string]string{
		"from/base/1": "table", "from/log/new": "new", "from/log/both": "later", "from/log/same": "same",
		"to/log/both": "earlier", "to/log/same": "same",
	} {
		path := filepath.Join(root, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if err := rescueUserFiles(root+"/from", root+"/to"); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"base/1": "", "log/new": "new", "log/both": "earlier", "log/both.before": "later", "log/same": "same", "log/same.before": "",
	} {
		if got, _ := os.ReadFile(filepath.Join(root, "to", name)); string(got) != want {
			t.Errorf("%s contains %q, want %q", name, got, want)
		}
	}
}
