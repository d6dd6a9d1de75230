package cluster

import (
	"strings"
	"testing"
)

// TestContinues compares servers with a cluster on timeline 3, which left timeline 1 at 100 and timeline 2 at 200.
func TestContinues(t *testing.T) {
	s := State{Timeline: 3, History: []Fork{{1, 100}, {2, 200}}}
	for _, c := range []struct {
		name     string
		timeline uint32
		end      LSN
		history  []Fork
		want     bool
	}{
		{"on the same timeline", 3, 900, s.History, true},
		{"at the fork", 2, 200, s.History[:1], true},
		{"beyond the fork", 2, 201, s.History[:1], false},
		{"on an unknown timeline", 4, 0, nil, false},
		{"on another timeline with the same number", 3, 900, []Fork{{1, 100}, {2, 150}}, false},
	} {
		if got := s.Continues(c.timeline, c.end, c.history); got != c.want {
			t.Errorf("%s: Continues() = %t, want %t", c.name, got, c.want)
		}
	}
}

func TestPrimaryBlock(t *testing.T) {
	checkScenes(t, nil, (*scene).PrimaryBlock, []sceneRow[PrimaryBlock]{
		{"no operation", nil, BlockNothing},
		{"the checkpoint of a switchover", (*scene).beginSwitchover, BlockNothing},
		{"its drain", func(s *scene) { s.beginSwitchover(); s.advance(PhaseDrain) }, BlockAll},
	})
}

func TestUpStandby(t *testing.T) {
	checkScenes(t, nil, func(s *scene) bool { return s.UpStandby("h2") != nil }, []sceneRow[bool]{
		{"it is up", nil, true},
		{"it is down", func(s *scene) { s.Backend("h2").Status = StatusDown }, false},
		{"it is the primary", func(s *scene) { s.adopt("h2", 4) }, false},
		{"it has been removed", func(s *scene) { s.Backends = s.Backends[:1] }, false},
	})
}

func TestFailsOver(t *testing.T) {
	if s := newScene(t); !s.FailsOver(true) || s.FailsOver(false) {
		t.Errorf("with agents, FailsOver() = %t in the managed mode and %t otherwise, want true and false", s.FailsOver(true), s.FailsOver(false))
	}
	if s := (State{Backends: []Backend{{Name: "h1"}}}); s.FailsOver(true) {
		t.Error("without agents, FailsOver() = true, want false")
	}
}

// TestInvalidSnapshots breaks one invariant of State.check at a time.
func TestInvalidSnapshots(t *testing.T) {
	promoting := func(s *scene) {
		s.beginFailover()
		s.apply(Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"})
	}
	eachScene(t, nil, []sceneRow[string]{
		{"a backend has no name", func(s *scene) { s.Backends[2].Name = "" }, "empty or not unique"},
		{"two backends have one name", func(s *scene) { s.Backends[2].Name = "h2" }, "empty or not unique"},
		{"the primary needs a rebuild", func(s *scene) { s.Backend("h1").Rebuild = true }, "must not be detached"},
		{"the primary is no backend", func(s *scene) { s.Backends = s.Backends[1:] }, "is not a backend"},
		{"there is a former primary too", func(s *scene) { s.Former = "h2" }, "former primary"},
		{"the former primary is no backend", func(s *scene) { s.Primary, s.Former, s.Backends = "", "h1", s.Backends[1:] }, "former primary"},
		{"the primary has no timeline", func(s *scene) { s.Timeline = 0 }, "neither may be 0"},
		{"the primary has no system identifier", func(s *scene) { s.SystemID = 0 }, "neither may be 0"},
		{"a virtual IP is empty", func(s *scene) { s.Addresses = []Address{{}} }, "empty or not unique"},
		{"a virtual IP is repeated", func(s *scene) { s.Addresses = []Address{{Address: "a"}, {Address: "a"}} }, "empty or not unique"},
		{"the events are out of order", func(s *scene) { s.Events = []Event{{Kind: EventPaused, Epoch: 3}, {Kind: EventResumed, Epoch: 2}} }, "out of order"},
		{"an event is from the future", func(s *scene) { s.Events = []Event{{Kind: EventPaused, Epoch: s.Epoch + 1}} }, "out of order"},
		{"the operation has no ID", func(s *scene) { promoting(s); s.Operation.ID = 0 }, "operation ID"},
		{"the operation is from the future", func(s *scene) { promoting(s); s.Operation.ID = s.Epoch + 1 }, "operation ID"},
		{"the operation has no kind", func(s *scene) { s.beginFailover(); s.Operation.Kind = OperationUnknown }, "is unknown"},
		{"the operation has no phase", func(s *scene) { s.beginFailover(); s.Operation.Phase = PhaseUnknown }, "is unknown"},
		{"the candidate is no backend", func(s *scene) { promoting(s); s.Operation.Candidate = "h9" }, `candidate "h9"`},
		{"the candidate needs a rebuild", func(s *scene) { promoting(s); s.Backend("h2").Rebuild = true }, `candidate "h2"`},
	}, func(s *scene, want string) {
		if _, err := DecodeState([]byte(encode(s.t, s.State))); err == nil || !strings.Contains(err.Error(), want) {
			s.t.Errorf("DecodeState() returns %v, want an error with %q", err, want)
		}
	})
}
