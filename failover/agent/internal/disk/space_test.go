package disk

import (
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
