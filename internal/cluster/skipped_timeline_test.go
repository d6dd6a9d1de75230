package cluster

import "testing"

// TestHistorySurvivesSkippedTimeline adopts a restarted primary again, from probes that know no history.
func TestHistorySurvivesSkippedTimeline(t *testing.T) {
	for format, want := range map[int]int{Release120: 0, Release130: 1} {
		s := State{
			Epoch: 1, Format: format, Former: "h1", SystemID: 7, Timeline: 3, History: []Fork{{Timeline: 1, End: 100}},
			Backends: []Backend{{Name: "h1", Status: StatusDown}},
		}
		next, err := Apply(s, Command{Kind: KindAdoptPrimary, Expect: 1, Backend: "h1", SystemID: 7, Timeline: 3})
		if err != nil || len(next.History) != want {
			t.Errorf("format %d: the history is %v (%v), want %d entries", format, next.History, err, want)
		}
	}
}
