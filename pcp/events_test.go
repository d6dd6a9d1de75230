package pcp

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestEventFields checks the structured fields of an event. An event of an early release names its operator only in the reason.
func TestEventFields(t *testing.T) {
	const notStreaming = "the standby does not stream from h1; check its server log"
	for e, want := range map[cluster.Event]Event{
		{Kind: cluster.EventSwitchoverBegins, Reason: "ordered by anna"}:                 {Kind: "switchover_begins", Reason: "ordered by anna", By: "anna", Text: "switchover begins: ordered by anna"},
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
