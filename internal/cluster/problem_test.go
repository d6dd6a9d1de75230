package cluster

import (
	"testing"
	"time"
)

// TestStanding checks that a pause, a detach and "failover off" are notes at first, and become problems when
// they may have been forgotten.
func TestStanding(t *testing.T) {
	at := testStart
	s := State{Format: Format}
	for _, c := range []Command{
		{Kind: KindConfigure, Backends: []Spec{{Name: "h1"}, {Name: "h2"}}},
		{Kind: KindSetStatus, Backend: "h1", Status: StatusUp},
		{Kind: KindTrouble, Backend: "h1", Problem: ProblemDiskFilling, Reason: "/data"},
		{Kind: KindDetach, Backend: "h2"},
		{Kind: KindSetFailover, Off: true},
		{Kind: KindPause},
	} {
		at = at.Add(time.Minute)
		c.At = at
		next, err := Apply(s, c)
		if err != nil {
			t.Fatal(err)
		}
		s = next
	}
	want := []struct {
		kind    ProblemKind
		backend string
		orders  bool
	}{{ProblemDiskFilling, "h1", false}, {ProblemDetached, "h2", true}, {ProblemFailoverOff, "", true}, {ProblemPaused, "", true}}
	all := s.Standing()
	if len(all) != len(want) {
		t.Fatalf("%+v", all)
	}
	for i, w := range want {
		p := all[i]
		if p.Kind != w.kind || p.Backend != w.backend || !p.Since.Equal(testStart.Add(time.Duration(i+3)*time.Minute)) ||
			p.Note(at) != w.orders || p.Note(at.Add(2*time.Hour)) {
			t.Errorf("%+v is a note: %t, later %t; want %+v", p, p.Note(at), p.Note(at.Add(2*time.Hour)), w)
		}
	}
}

// TestExpectedOrder checks that an operator can set and extend the expected duration of a pause or a detach.
func TestExpectedOrder(t *testing.T) {
	at := testStart
	s := State{Format: Format, Primary: "h1", Backends: []Backend{{Name: "h1", Status: StatusUp}, {Name: "h2", Status: StatusUp}}}
	for _, hours := range []int{3, 5} {
		for _, c := range []Command{{Kind: KindPause}, {Kind: KindDetach, Backend: "h2"}} {
			c.At, c.Until = at, at.Add(time.Duration(hours)*time.Hour)
			next, err := Apply(s, c)
			if err != nil {
				t.Fatal(err)
			}
			s = next
		}
		all := s.Standing()
		if len(all) != 2 {
			t.Fatalf("%+v", all)
		}
		for _, p := range all {
			if end := at.Add(time.Duration(hours) * time.Hour); !p.Note(end.Add(-time.Second)) || p.Note(end) || !p.Since.Equal(testStart) {
				t.Errorf("%s for %d hours: %+v", p.Kind, hours, p)
			}
		}
		at = at.Add(time.Hour)
	}
}
