package hostfs_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
)

func TestBeside(t *testing.T) {
	h := setuptest.NewHome(t)
	setuptest.Must(t, os.Mkdir(h.Base+"/open", 0o755), os.Chmod(h.Base+"/open", 0o777), os.Mkdir(h.Base+"/open/roots", 0o755),
		os.Symlink("home", h.Base+"/to-home"), os.Symlink("home/out", h.Base+"/through-home"), os.Symlink(h.Roots, h.Dir+"/out"))
	setuptest.Must(t, hostfs.Replace(h.Base+"/file", nil, h.Owner, 0o600))
	for _, tt := range []struct {
		dir   string
		named bool
		want  hostfs.Owner
	}{
		{"home", false, hostfs.Owner{}},
		{"to-home", false, hostfs.Owner{}},
		{"missing", true, hostfs.Owner{}},
		{"missing", false, h.Owner},
		{"file", false, h.Owner},
		{"roots", false, h.Owner},
		{"home/15", true, h.Owner},
		{"through-home/15", true, h.Owner},
		{"open/roots/missing", true, h.Owner},
	} {
		if got := h.Owner.Beside(t.Context(), filepath.Join(h.Base, tt.dir), tt.named); got != tt.want {
			t.Errorf("Beside(%s, %t) = %v, want %v", tt.dir, tt.named, got, tt.want)
		}
	}
}

// TestEditOfALink checks that a link gives its owner neither the rights of a third user nor those of root's group.
func TestEditOfALink(t *testing.T) {
	h := setuptest.NewHome(t)
	for owner, want := range map[hostfs.Owner]string{h.Owner: "edited", {UID: 65533, GID: 65533}: "old", {}: "old"} {
		dir, link := fmt.Sprint(h.Base, "/", owner.UID), fmt.Sprint(h.Dir, "/", owner.UID)
		setuptest.Must(t, os.Mkdir(dir, 0o700), os.Chmod(dir, 0o775), os.Chown(dir, owner.UID, owner.GID), owner.WriteFile(dir+"/file", []byte("old"), 0o644), os.Symlink(dir+"/file", link))
		err := hostfs.EditFile(link, func(string) string { return "edited" })
		if got := hostfs.ReadText(link); got != want {
			t.Errorf("the file of %v has %q after the edit (%v), want %q", owner, got, err, want)
		}
	}
}
