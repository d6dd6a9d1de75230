package pcp

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestLongDocumentIsRefusedEarly checks that the limit is applied before the members are asked, whose requests have
// a limit too.
func TestLongDocumentIsRefusedEarly(t *testing.T) {
	d := SharedDeps{
		Current: func() *cluster.Shared { return nil },
		Values:  func(_, text string) (map[string]string, error) { return map[string]string{"a": text}, nil },
		Text:    func(values map[string]string) string { return values["a"] },
	}
	for size, want := range map[int]string{
		cluster.MaxSharedSize - 1: "<nil>", cluster.MaxSharedSize: "the shared configuration would be longer than 65536 bytes",
	} {
		if _, err := d.next(ConfigChange{Document: new(strings.Repeat("x", size))}, nil); fmt.Sprint(err) != want {
			t.Errorf("a value of %d bytes: error %v, want %s", size, err, want)
		}
	}
}
