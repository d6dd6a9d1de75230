package setup

import (
	"os"
	"path/filepath"
	"testing"
)

func TestCheckPrograms(t *testing.T) {
	s := &Server{BinDirectory: t.TempDir()}
	install := func(programs ...string) {
		for _, name := range programs {
			if err := os.WriteFile(filepath.Join(s.BinDirectory, name), nil, 0o700); err != nil {
				t.Fatal(err)
			}
		}
	}
	install("postgres", "pg_ctl", "pg_controldata", "pg_rewind", "pg_basebackup")
	wantError(t, "without pg_waldump", s.checkPrograms(), "cannot run pg_waldump")
	install("pg_waldump")
	wantError(t, "with all programs", s.checkPrograms(), "")
}

func TestDefaultSocketDirectory(t *testing.T) {
	root := t.TempDir()
	for _, want := range []string{"/tmp", "/var/run/postgresql"} {
		if err := os.MkdirAll(filepath.Join(root, want), 0o700); err != nil {
			t.Fatal(err)
		}
		if got := defaultSocketDirectory(root); got != want {
			t.Errorf("defaultSocketDirectory = %q, want %q", got, want)
		}
	}
}
