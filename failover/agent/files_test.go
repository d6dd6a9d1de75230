package agent

import (
	"os"
	"testing"
)

// TestNoFilesWithoutDirectory checks that the check of the prerequisites reads nothing from the current directory.
func TestNoFilesWithoutDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir("copied_slots.json", 0o700); err != nil {
		t.Fatal(err)
	}
	if got, err := (files{}).mirroredSlots(); got != nil || err != nil {
		t.Errorf("mirroredSlots() = %v, %v, want nil, nil", got, err)
	}
}
