package archive

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// TestDrain checks that a failure keeps the remaining files waiting, and that no file is archived twice.
func TestDrain(t *testing.T) {
	data := t.TempDir()
	err := os.MkdirAll(filepath.Join(data, "pg_wal", "archive_status"), 0o700)
	for _, name := range []string{"1", "2", "3"} {
		err = errors.Join(err, os.WriteFile(filepath.Join(data, "pg_wal", name), []byte(name), 0o600),
			os.WriteFile(filepath.Join(data, "pg_wal", "archive_status", name+".ready"), nil, 0o600))
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		command, want string
		fails         bool
	}{
		{"", "", true},
		{`test %f != 2 && cat %p >>"$PGDATA/archive"`, "1", true},
		{"cat %p >>archive", "123", false},
		{"", "123", false},
	} {
		err := Drain(t.Context(), data, c.command, []string{"PATH=" + os.Getenv("PATH"), "PGDATA=/new"})
		if got, _ := os.ReadFile(filepath.Join(data, "archive")); string(got) != c.want || (err != nil) != c.fails {
			t.Errorf("Drain(%q) = %v with the archive %q, want %q and failure: %t", c.command, err, got, c.want, c.fails)
		}
	}
}
