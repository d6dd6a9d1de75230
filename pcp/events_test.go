package pcp

import (
	"reflect"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
)

// TestEventFields checks the structured fields of an event. An event of an early release names its operator only in the reason.
func TestEventFields(t *testing.T) {
	const notStreaming = "the standby does not stream from h1; check its server log"
	for e, want := range map[cluster.Event]Event{
		{Kind: cluster.EventSwitchoverBegins, Reason: "ordered by anna"}:                 {Kind: "switchover_begins", Reason: "ordered by anna", By: "anna", Text: "switchover begins: ordered by anna"},
		{Kind: cluster.EventSwitchoverStep, Detail: "barrier"}:                           {Kind: "switchover_step", Text: "switchover: barrier", Internal: true},
		{Kind: cluster.EventFailoverStep, Detail: "detach", Reason: "no disk"}:           {Kind: "failover_step", Text: "failover: detach: no disk", Reason: "no disk"},
		{Kind: cluster.EventFormat, Detail: "14"}:                                        {Kind: "format", Text: "format 14", Internal: true},
		{Kind: cluster.EventPrimary, Detail: "3"}:                                        {Kind: "primary", Text: "primary on timeline 3"},
		{Kind: cluster.EventTrouble, Problem: cluster.ProblemNotStreaming, Detail: "h1"}: {Kind: "trouble", Problem: "not_streaming", Reason: notStreaming, Text: notStreaming},
		{Kind: cluster.EventTroubleOver, Problem: cluster.ProblemNotStreaming}:           {Kind: "trouble_over", Problem: "not_streaming", Text: "streams again"},
	} {
		e.Backend, want.Backend, want.Node = "h1", "h1", "h1"
		if got := newEvent(e); got != want {
			t.Errorf("newEvent(%+v) = %+v, want %+v", e, got, want)
		}
	}
}

// TestHistory checks that a switchover is one history entry, with the operator and the amount of lost data.
func TestHistory(t *testing.T) {
	f := newFixture(t)
	f.apply(cluster.Command{Kind: cluster.KindBegin, Backend: "h1", Operation: cluster.Switchover, Target: "h2", Reason: "ordered by anna"})
	f.advance(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseDrain})
	f.advance(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseBarrier})
	f.advance(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseStop})
	f.advance(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	f.apply(cluster.Command{Kind: cluster.KindAdoptPrimary, Backend: "h2", Timeline: 4, SystemID: 7})
	f.start()
	all, err := f.client().History(t.Context())
	if err != nil || len(all) != 2 || all[1].From != "h1" || all[1].To != "h2" || all[1].Kind != "switchover" || all[1].By != "anna" ||
		all[1].Lost == nil || *all[1].Lost != (cluster.Loss{}) {
		t.Errorf("%+v, %v", all, err)
	}
}

// TestLossOfChange checks what a history entry says before and after the old primary has reported what it discards.
func TestLossOfChange(t *testing.T) {
	last, three := time.Unix(1000, 0), &Loss{Transactions: 3, Bytes: 8}
	s := &cluster.State{Backends: []cluster.Backend{{Name: "h1", Agent: "h1", Status: cluster.StatusDown}}}
	for name, c := range map[string]struct {
		stored cluster.Change
		want   Change
	}{
		"protected":                 {cluster.Change{Protected: true}, Change{Protected: true, Lost: &Loss{}}},
		"protected, and h1 is back": {cluster.Change{Protected: true, Lost: three}, Change{Protected: true, Lost: &Loss{Bytes: 8}, Unacknowledged: 3}},
		"unprotected":               {cluster.Change{LastCommit: last}, Change{MissingAfter: last, Unknown: "h1 is not back yet"}},
		"h1 had more":               {cluster.Change{LastCommit: last, Lost: three}, Change{MissingAfter: last, Lost: three}},
		"h1 had no further commit":  {cluster.Change{LastCommit: last, Lost: &Loss{Bytes: 8}}, Change{Lost: &Loss{Bytes: 8}}},
		"an operator has decided": {
			cluster.Change{Lost: three, Order: &cluster.Order{Command: "takeover", Cause: &cause.Cause{Code: cause.Ordered, Operator: "anna"}}},
			Change{Lost: three, By: "anna", Command: "takeover"},
		},
	} {
		c.stored.From, c.want.From, c.want.Kind = "h1", "h1", "unknown"
		if got := newChange(s, c.stored); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: newChange = %+v, want %+v", name, got, c.want)
		}
	}
}

// TestAllEventsAreServed checks that the operator's list and the one for a report are complete, and say that they are cut off.
func TestAllEventsAreServed(t *testing.T) {
	f := newFixture(t)
	f.apply(cluster.Command{Kind: cluster.KindFormat, Format: cluster.Format})
	for i := range 2 * cluster.RecentEvents {
		f.apply(cluster.Command{Kind: cluster.KindPause, Off: i%2 == 1})
	}
	f.start()
	for _, public := range []bool{false, true} {
		client := f.client()
		client.public = public
		all, err := client.Events(t.Context())
		if err != nil || len(all) <= 2*cluster.RecentEvents || !all[0].MissingUntil.IsZero() {
			t.Errorf("public %t: got %d events and %v, want a complete list with more than %d", public, len(all), err, 2*cluster.RecentEvents)
		}
	}
	cut := time.Unix(1000, 0)
	if got := allEvents(diagnosis.PublicState(&cluster.State{Events: make([]cluster.Event, 2), EventsDropped: cut})); !got[0].MissingUntil.Equal(cut) {
		t.Errorf("the first event is %+v, want it to say that events up to %v are missing", got[0], cut)
	}
}

func TestFullHistorySaysSo(t *testing.T) {
	for n, want := range map[int]bool{cluster.MaxChanges - 1: false, cluster.MaxChanges: true} {
		if got := history(&cluster.State{Changes: make([]cluster.Change, n)})[0].OlderMissing; got != want {
			t.Errorf("with %d entries, OlderMissing is %t, want %t", n, got, want)
		}
	}
}
