package leave

import (
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
)

func TestFilesWithKeys(t *testing.T) {
	// derived is what release 1.5.0 derives from the secret "form".
	const derived = "ApBCYjyS2+N3iueR69BrR9MzqH8sbg5s0KxuNH4tOwc="
	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	setuptest.Must(t, setuptest.WriteTree(dir, map[string]string{
		"secret": derived + "\nnext\n", "token": "token\n",
		"form.secret": "\ufeffform \r\n", "secret.new": "next\n", "token.old": "token", "elsewhere/linked": "form\n",
		// These must stay.
		"other-cluster.secret": "other\n", "empty": "\n", "notes": "the secret is\nform\nand more\n",
	}), os.Symlink(path("elsewhere/linked"), path("link")), syscall.Mkfifo(path("pipe"), 0o600))
	candidates, err := filepath.Glob(path("*"))
	setuptest.Must(t, err)
	candidates = append(candidates, "", path("absent"), path("form.secret"))
	want := []string{path("form.secret"), path("elsewhere/linked"), path("secret.new"), path("token.old"), path("token"), path("secret")}
	if got := filesWithKeys(candidates, path("token"), path("secret")); !slices.Equal(got, want) {
		t.Errorf("filesWithKeys = %q, want %q", got, want)
	}
	if got := filesWithKeys(candidates, "", path("empty")); got != nil {
		t.Errorf("without a secret, filesWithKeys = %q, want none", got)
	}
}
