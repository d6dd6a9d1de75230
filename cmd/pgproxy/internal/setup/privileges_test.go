package setup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// TestLinksOfAnotherUser lets a user point links in its own directory to root's files, which must not change.
func TestLinksOfAnotherUser(t *testing.T) {
	user, base := Owner{65534, 65534}, t.TempDir()
	home, system := filepath.Join(base, "home"), filepath.Join(base, "system")
	file := filepath.Join(system, "file")
	if err := errors.Join(
		os.Chmod(filepath.Dir(base), 0o755), os.Chmod(base, 0o755), os.Mkdir(home, 0o755), os.Chown(home, user.UID, user.GID),
		os.Mkdir(system, 0o755), os.WriteFile(file, []byte("root's"), 0o644),
		os.Symlink(system, home+"/dir"), os.Symlink(file, home+"/file"), os.Symlink(system, home+"/new.pgproxy-mkdir"),
	); err != nil {
		t.Fatalf("the test needs root: %v", err)
	}
	for name, err := range map[string]error{
		"write":     WriteFile(home+"/dir/file", nil, user, 0o644),
		"edit":      EditFile(home+"/file", func(string) string { return "" }),
		"set aside": setAside(home+"/dir", afterLeave, user),
		"create":    setAside(home+"/new", afterLeave, user),
	} {
		if !errors.Is(err, fs.ErrPermission) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if readText(file) != "root's" || controller(file) != (Owner{}) {
		t.Error("root's files have changed")
	}
	if err := errors.Join(WriteFile(home+"/own", []byte("a"), user, 0o600), EditFile(home+"/own", func(s string) string { return s + "b" })); err != nil {
		t.Error(err)
	}
	if got := readText(home + "/own"); got != "ab" {
		t.Errorf("the user's own file has %q", got)
	}
}
