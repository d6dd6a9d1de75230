package pcp

import (
	"maps"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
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

// TestOutageCode checks the code of an outage for each form in which the cluster state stores its cause.
func TestOutageCode(t *testing.T) {
	for stored, want := range map[*cluster.Outage]string{
		{Coded: &cause.Cause{Code: cause.NoPrimary}}:      "no_primary",
		{Cause: "commits wait for a synchronous standby"}: "commits_wait",
		{Cause: "there is no primary"}:                    "",
		{SQLState: "53300"}:                               "last_sqlstate",
	} {
		if got := new(Deps).newWatchdog(diagnosis.Snapshot{State: &cluster.State{Outage: stored}}, WatchdogStatus{}, nil).Outage.Code; got != want {
			t.Errorf("the code for %+v is %q, want %q", stored, got, want)
		}
	}
}
