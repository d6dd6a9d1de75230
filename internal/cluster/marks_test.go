package cluster

import (
	"testing"
	"time"
)

func TestMarksEqual(t *testing.T) {
	base := Marks{Lease: time.Second, Flushed: map[string]LSN{"h2": 9}, Replicated: 8, Postmaster: 7}
	checkScenes(t, func(s *scene) { s.Marks = base }, func(s *scene) bool { return s.Marks.Equal(base) }, []sceneRow[bool]{
		{"the same marks", nil, true},
		{"a longer lease", func(s *scene) { s.Marks.Lease++ }, false},
		{"a standby has flushed more", func(s *scene) { s.Marks.Flushed = map[string]LSN{"h2": 10} }, false},
		{"more WAL is replicated", func(s *scene) { s.Marks.Replicated++ }, false},
		{"another postmaster", func(s *scene) { s.Marks.Postmaster++ }, false},
		{"commits are recorded", func(s *scene) { s.Marks.Commits = &Commits{} }, false},
	})
}

func TestMarksAfter(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.Marks = Marks{Flushed: map[string]LSN{"h2": 500}, Replicated: 500, Postmaster: 1}
		s.probe.Run = Run{Origin: 600, Replicated: 700}
	}, func(s *scene) LSN { return s.MarksAfter(s.probe).Replicated }, []sceneRow[LSN]{
		{"the primary has restarted and written more", nil, 700},
		{"it has lost WAL", func(s *scene) { s.probe.Run.Origin = 400 }, 500},
		{"the probe is of another server", func(s *scene) { s.probe.Backend = "h2" }, 500},
	})
}

// TestFlushed starts from the recorded position 100 of h2, which now reports 200.
func TestFlushed(t *testing.T) {
	type positions = map[string]LSN
	checkScenes(t, func(s *scene) { s.local("h2").Streamed = 200 }, func(s *scene) positions {
		return s.reports().Flushed(&s.State, positions{"h2": 100})
	}, []sceneRow[positions]{
		{"the standby streams", nil, positions{"h2": 200}},
		{"the report is on another backend", func(s *scene) { s.local("h2").Backend = "old" }, positions{"h2": 100}},
		{"the standby refuses logins", func(s *scene) { s.local("h2").Server = ServerStarting }, positions{"h2": 100}},
		{"the standby has other data", func(s *scene) { s.local("h2").SystemID = 9 }, positions{"h2": 100}},
		{"the standby is on another timeline", func(s *scene) { s.local("h2").Timeline = 2 }, positions{"h2": 100}},
		{"the standby needs a rebuild", func(s *scene) { s.apply(Command{Kind: KindMarkRebuild, Backend: "h2"}) }, positions{}},
		{"the standby is being rebuilt", func(s *scene) { s.apply(Command{Kind: KindRecover, Backend: "h2"}) }, positions{}},
	})
}
