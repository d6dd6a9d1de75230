package cluster

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// flap lets a problem of h3 begin and end, a second apart, until it has caused n events.
func (s *scene) flap(n int, detail string) {
	for i := range n {
		s.now = s.now.Add(time.Second)
		s.apply(Command{Kind: KindTrouble, Backend: "h3", Problem: ProblemArchiveFails, Reason: detail, Off: i%2 == 1})
	}
}

// fillEvents repeats the last two events until the list is full, which is faster than flap.
func (s *scene) fillEvents() {
	for pair := slices.Clone(s.Events[len(s.Events)-2:]); len(s.Events) < MaxEvents; {
		s.Epoch++
		e := pair[len(s.Events)%2]
		e.Epoch = s.Epoch
		s.Events = append(s.Events, e)
	}
}

func TestWhichEventsAreDropped(t *testing.T) {
	type result struct {
		events           int
		failover, cutOff bool
	}
	checkScenes(t, func(s *scene) {
		s.Epoch = 0
		s.beginFailover()
		s.promote()
		s.flap(2, "file")
	}, func(s *scene) result {
		if err := s.check(); err != nil {
			s.t.Error(err)
		}
		for i, e := range s.WithRecentEvents().Events[1:] {
			if before := s.WithRecentEvents().Events[i]; e.Epoch > before.Epoch+1 {
				s.t.Errorf("the recent events have a gap between the epochs %d and %d", before.Epoch, e.Epoch)
			}
		}
		begins := slices.ContainsFunc(s.Events, func(e Event) bool { return e.Kind == EventFailoverBegins })
		return result{len(s.Events), begins, !s.EventsMissingUntil().IsZero()}
	}, []sceneRow[result]{
		{"the list is full", (*scene).fillEvents, result{MaxEvents, true, false}},
		{"a problem keeps flapping", func(s *scene) { s.fillEvents(); s.flap(120, "file") }, result{MaxEvents, true, true}},
		{"the failover is a month old", func(s *scene) {
			s.fillEvents()
			s.now = s.now.Add(eventShelfLife)
			s.flap(10, "file")
		}, result{MaxEvents, false, true}},
		{"members of 1.5.0 remain", func(s *scene) { s.Format = Release150; s.flap(120, "file") }, result{RecentEvents, false, true}},
		{"the last of them is upgraded", func(s *scene) {
			s.Format = Release150
			s.flap(120, "file")
			s.apply(Command{Kind: KindFormat, Format: Release160})
		}, result{RecentEvents + 1, false, true}},
	})
}

func TestLongEventsFitInSnapshot(t *testing.T) {
	s := newScene(t)
	const long = 64 << 10
	s.flap(300, strings.Repeat("x", long))
	kept := len(slices.DeleteFunc(slices.Clone(s.olderEvents()), func(e Event) bool { return e.Kind != EventTrouble }))
	if kept == 0 || kept*long > maxEventText {
		t.Errorf("%d of the older events have %d bytes each, want some, with at most %d bytes in total", kept, long, maxEventText)
	}
}

func TestInternalSteps(t *testing.T) {
	for phase, want := range map[Phase]bool{PhaseDrain: true, PhaseBarrier: true, PhaseStop: true, PhaseDetach: true, PhasePromote: false} {
		step := Event{Kind: EventSwitchoverStep, Detail: phase.String()}
		if got := step.Internal(); got != want {
			t.Errorf("the step %s is internal: %t, want %t", phase, got, want)
		}
		if step.Reason = "h1 did not stop in time"; step.Internal() {
			t.Errorf("the step %s with a reason is internal, want it shown", phase)
		}
	}
}

func TestEventsMissingUntil(t *testing.T) {
	full, dropped := slices.Repeat([]Event{{Epoch: 9, At: testStart}}, RecentEvents), testStart.Add(time.Hour)
	for situation, tt := range map[string]struct {
		state State
		want  time.Time
	}{
		"the list is short":              {State{Events: full[:1]}, time.Time{}},
		"an earlier release has cut it":  {State{Events: full}, testStart},
		"a later event was dropped, too": {State{Events: full, EventsDropped: dropped}, dropped},
	} {
		if got := tt.state.EventsMissingUntil(); !got.Equal(tt.want) {
			t.Errorf("%s: EventsMissingUntil = %v, want %v", situation, got, tt.want)
		}
	}
}
