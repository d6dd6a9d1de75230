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

// TestDocumentKeepsEarlierAccess checks that a document from before an upgrade locks no client out, and that an operator can.
func TestDocumentKeepsEarlierAccess(t *testing.T) {
	current := &cluster.Shared{Revision: 1, Values: map[string]string{cluster.ClientNetworks: cluster.Everywhere}}
	d := SharedDeps{
		Current: func() *cluster.Shared { return current },
		Values: func(_, text string) (map[string]string, error) {
			if text == "" {
				return map[string]string{}, nil
			}
			return map[string]string{cluster.ClientNetworks: text}, nil
		},
		Text: func(values map[string]string) string { return values[cluster.ClientNetworks] },
	}
	for want, change := range map[string]ConfigChange{
		cluster.Everywhere: {Document: new("")}, "[]": {Document: new("[]")}, "": {Document: new(""), Revision: &current.Revision},
	} {
		if next, err := d.next(change, nil); err != nil || next.Values[cluster.ClientNetworks] != want {
			t.Errorf("next = %+v, %v; want the value %q", next, err, want)
		}
	}
}
