package disk

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestRoom(t *testing.T) {
	if err := CheckSpace(t.TempDir(), "a rewind", 1<<60); err == nil || !strings.Contains(err.Error(), "not enough free space for a rewind") {
		t.Errorf("an exabyte is there: %v", err)
	}
	if err := CheckSpace(t.TempDir(), "a rewind", 0); err != nil {
		t.Error(err)
	}
}

// TestFullWithLargeSegments checks that the margins of pg_wal, and of no other directory, follow the size of a segment.
func TestFullWithLargeSegments(t *testing.T) {
	data := Resolve(t.TempDir())
	wal := filepath.Join(data, "pg_wal")
	if err := os.Mkdir(wal, 0o700); err != nil {
		t.Fatal(err)
	}
	free, _, err := Space(wal)
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		segment uint64
		full    string
	}{{2 * free, "the disk of " + wal + " is full"}, {free / 4 * 3, ""}} {
		if full, filling := Full([]string{data, wal}, tt.segment); full != tt.full || filling != wal {
			t.Errorf("with %d bytes free and segments of %d: Full = %q, %q; want %q, %q", free, tt.segment, full, filling, tt.full, wal)
		}
	}
	if full, _ := Full([]string{data}, 2*free); full != "" {
		t.Errorf("without pg_wal: Full = %q, want no full disk", full)
	}
}
