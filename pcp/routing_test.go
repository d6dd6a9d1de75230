package pcp

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
)

// TestRoutingOfAllMembers checks that the reads of the members are added up, and that a member that does not
// know the request is named and omitted.
func TestRoutingOfAllMembers(t *testing.T) {
	f := newFixture(t)
	f.deps.Routing = func() []Routing { return []Routing{{Name: "app", Reads: 3}} }
	f.deps.Operate = func(_ context.Context, member, verb string, order json.RawMessage) (json.RawMessage, error) {
		if member == "h3" {
			return nil, errors.New(`unknown request "routing"`)
		}
		return Answer(&f.deps, verb, order)
	}
	f.start()
	all, err := f.client().Routing(t.Context())
	if partial, ok := errors.AsType[*Partial](err); !ok || len(partial.Absent) != 1 || partial.Absent["h3"] != errOldRelease.Error() {
		t.Errorf("Routing() returned the error %v, want that h3 runs an earlier release", err)
	}
	if len(all) != 1 || all[0].Reads != 6 {
		t.Errorf("Routing() = %+v, want one database with 6 reads", all)
	}
}
