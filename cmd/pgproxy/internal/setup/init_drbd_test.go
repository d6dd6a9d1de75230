package setup

import (
	"os"
	"path/filepath"
	"testing"
)

func TestIsOnDRBD(t *testing.T) {
	sys := t.TempDir()
	for device, number := range map[string]string{
		"drbd0": "147:0", "sda": "8:147", "dm-0": "253:0", "dm-0/slaves/sda": "8:0", "dm-1": "253:1", "dm-1/slaves/drbd0": "147:0",
	} {
		if err := os.MkdirAll(filepath.Join(sys, device), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(sys, device, "dev"), []byte(number+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for device, want := range map[string]bool{"drbd0": true, "dm-1": true, "sda": false, "dm-0": false, "tmpfs": false} {
		if got := isOnDRBD(filepath.Join(sys, device)); got != want {
			t.Errorf("isOnDRBD(%s) = %v, want %v", device, got, want)
		}
	}
}
