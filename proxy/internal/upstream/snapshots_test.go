package upstream

import (
	"strconv"
	"testing"
)

// TestSnapshots checks that an ID belongs to one server, and that the records are bounded and released.
func TestSnapshots(t *testing.T) {
	var s Snapshots
	var first, second Exports
	for i := range 2 * maxExports {
		s.Add(&first, strconv.Itoa(i), "h2")
	}
	last := strconv.Itoa(2*maxExports - 1)
	if n := len(s.mu.byID); n != maxExports {
		t.Errorf("%d snapshots are recorded, want %d", n, maxExports)
	}
	if s.Add(&second, last, "h3") || !s.Add(&second, last, "h2") {
		t.Error("Add must refuse a known ID only for another server")
	}
	if s.Remove(&second); s.Server(last) != "h2" {
		t.Errorf("after another transaction has ended, Server = %q, want h2", s.Server(last))
	}
	if s.Remove(&first); s.mu.byID != nil {
		t.Errorf("%d snapshots are left, want none", len(s.mu.byID))
	}
}
