package session

import (
	"reflect"
	"testing"

	"github.com/pgproxy/pgproxy/lb"
)

// TestSharedWrites checks that a write to objects shared by all databases is not lost among the transaction's
// other writes.
func TestSharedWrites(t *testing.T) {
	known, unknown, shared := lb.Tables{Known: true, Buckets: []uint16{1}}, lb.Tables{}, lb.Tables{Shared: true}
	for _, writes := range [][]lb.Tables{{shared}, {known, shared}, {unknown, shared}, {shared, unknown}, {shared, known}} {
		var s server
		for _, w := range writes {
			s.addWrites(w)
		}
		if !reflect.DeepEqual(s.writes, []lb.Tables{shared}) {
			t.Errorf("%+v is kept as %+v", writes, s.writes)
		}
	}
}
