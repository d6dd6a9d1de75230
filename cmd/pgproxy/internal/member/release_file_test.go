package member

import (
	"os"
	"path/filepath"
	"testing"
)

// TestWriteReleaseFile checks that a new data_dir gets the marker under the name that release 1.5.0 looks for.
func TestWriteReleaseFile(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "pgproxy")
	if err := writeReleaseFile(dir, "1.6.0"); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(dir, "release")); err != nil || string(got) != "1.6.0\n" {
		t.Errorf("the file release has %q, %v; want the version", got, err)
	}
}
