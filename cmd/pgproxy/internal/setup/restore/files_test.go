package restore

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
)

// movedFiles creates files in the directories a and b, moves the entries of one to the other, and returns all files.
func movedFiles(t *testing.T, files map[string]string, from, to, prefix string) (map[string]string, error) {
	root := t.TempDir()
	for _, dir := range []string{"a", "b"} {
		if err := os.Mkdir(filepath.Join(root, dir), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(root, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	err := moveEntries(t.Context(), hostfs.Owner{}, filepath.Join(root, from), filepath.Join(root, to), prefix)
	got := map[string]string{}
	for _, path := range hostfs.Glob(root, "*/*") {
		got[strings.TrimPrefix(path, root+"/")] = hostfs.ReadText(path)
	}
	return got, err
}

func TestInterruptedMoveContinuesInBothDirections(t *testing.T) {
	for _, crashed := range []map[string]string{
		{"a/x": "whole"},
		{"a/x": "whole", "b/x" + copySuffix: "part"},
		{"a/x" + copiedSuffix: "whole", "b/x" + copySuffix: "whole"},
		{"a/x" + copiedSuffix: "part", "b/x": "whole"},
	} {
		for from, to := range map[string]string{"a": "b", "b": "a"} {
			got, err := movedFiles(t, crashed, from, to, "")
			if want := map[string]string{to + "/x": "whole"}; err != nil || !maps.Equal(got, want) {
				t.Errorf("moving %v to %s = %v, %v, want %v", crashed, to, got, err, want)
			}
		}
	}
}

func TestMoveLeavesOtherFiles(t *testing.T) {
	want := map[string]string{"a/PG_14_1": "other version", "a/PG_15_1": "restored", "b/PG_15_1": "old"}
	if got, err := movedFiles(t, want, "a", "b", "PG_15_"); err == nil || !maps.Equal(got, want) {
		t.Errorf("the move = %v, %v, want %v and an error", got, err, want)
	}
}
