package disk

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// TestGroupAccess checks that a server's files follow the mode of their directory, and that other files do not.
func TestGroupAccess(t *testing.T) {
	for mode, server := range map[fs.FileMode]fs.FileMode{0o700: 0o600, 0o750: 0o640} {
		dir := t.TempDir()
		in := func(name string) string { return filepath.Join(dir, name) }
		if err := errors.Join(os.Chmod(dir, mode), Write(in("own"), nil), WriteData(in("data"), nil), Mark(in("mark")), Copy(in("own"), in("copy"))); err != nil {
			t.Fatal(err)
		}
		for name, want := range map[string]fs.FileMode{"own": 0o600, "data": server, "mark": server, "copy": server} {
			info, err := os.Stat(in(name))
			if err != nil {
				t.Fatal(err)
			}
			if info.Mode() != want {
				t.Errorf("in a directory with mode %v, %s has mode %v, want %v", mode, name, info.Mode(), want)
			}
		}
	}
}
