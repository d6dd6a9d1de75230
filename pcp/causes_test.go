package pcp

import (
	"maps"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cause"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestRewordedCauses checks that the API renders its text fields from the code, and that the fields which programs
// read do not depend on the wording.
func TestRewordedCauses(t *testing.T) {
	original := maps.Clone(cause.Wording)
	defer func() { cause.Wording = original }()
	cause.Wording[cause.Ordered] = "{operator} asked for it"
	cause.Wording[cause.NotSeen] = "{members} got no response: {error}"
	cause.Wording[cause.CommitsWait] = "no standby confirms"

	for _, tt := range []struct {
		stored              cluster.Change
		reason, summary, by string
	}{
		{cluster.Change{Cause: &cause.Cause{Code: cause.Ordered, Operator: "anna"}}, "anna asked for it", "anna asked for it", "anna"},
		{cluster.Change{Cause: &cause.Cause{Code: cause.NotSeen, Members: []string{"m1"}, Error: "EOF"}}, "m1 got no response: EOF", "m1 got no response", ""},
		{cluster.Change{Reason: "ordered by anna"}, "ordered by anna", "", "anna"},
	} {
		if got := newChange(new(cluster.State), tt.stored); got.Reason != tt.reason || got.Summary != tt.summary || got.By != tt.by {
			t.Errorf("newChange(%+v) = %+v, want reason %q, summary %q and by %q", tt.stored, got, tt.reason, tt.summary, tt.by)
		}
	}
	for _, o := range []Outage{{Code: "commits_wait", Cause: "no standby confirms"}, {Cause: "commits wait for a synchronous standby"}} {
		if !o.CommitsWait() {
			t.Errorf("%+v.CommitsWait() = false, want true", o)
		}
	}
}
