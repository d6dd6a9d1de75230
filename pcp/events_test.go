package pcp

import (
	"cmp"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestManualEvents checks that the manual explains every kind of event and quotes its current text.
func TestManualEvents(t *testing.T) {
	manual, err := os.ReadFile("../docs/problems.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, ok := strings.Cut(string(manual), "\n| event | kind | meaning |\n|---|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	explained := map[string]bool{"unknown": true, "trouble": true, "trouble_over": true} // explained below the table
	example := strings.NewReplacer("address A", "address 10.77.0.100/24", " M", " h1", "N", "3", "...", "h2")
	for row := range strings.Lines(table) {
		events, _, _ := strings.Cut(strings.TrimPrefix(row, "| "), " | ")
		for _, text := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(events, -1) {
			e := cluster.ParseEvent(example.Replace(text[1]))
			if explained[e.Kind.String()] = true; e.Kind == cluster.EventTrouble || e.Text() != example.Replace(text[1]) {
				t.Errorf("the manual promises the event %q, which is %+v", text[1], e)
			}
		}
	}
	for kind := cluster.EventUnknown; kind == cluster.EventUnknown || kind.String() != "unknown"; kind++ {
		if !explained[kind.String()] {
			t.Errorf("the manual does not explain %s", kind)
		}
	}
	if !ok {
		t.Error("the manual has no table of events")
	}
}

// TestEventFields checks that the structured fields of an event are filled in even if a member of the first
// release sent only its text.
func TestEventFields(t *testing.T) {
	const notStreaming = "the standby does not stream from h1; check its server log" // the current wording
	for text, want := range map[string]Event{
		"switchover begins: ordered by anna":           {Kind: "switchover_begins", Reason: "ordered by anna", By: "anna"},
		"primary on timeline 3":                        {Kind: "primary"},
		"slow: its disk is busy":                       {Kind: "trouble", Problem: "slow", Reason: "slow: its disk is busy"},
		"it does not stream from h1; its log says why": {Kind: "trouble", Problem: "not_streaming", Reason: notStreaming, Text: notStreaming},
		"streams again":                                {Kind: "trouble_over", Problem: "not_streaming"},
	} {
		want.Backend, want.Node, want.Text = "h1", "h1", cmp.Or(want.Text, text)
		if got := (Event{Backend: "h1", Text: text}).completed(); got != want || got.completed() != got {
			t.Errorf("%q is %+v", text, got)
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
