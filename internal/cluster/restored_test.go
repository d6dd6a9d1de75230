package cluster

import (
	"testing"
	"time"
)

// TestAheadAtStart passes a series of probes to a State in which h2 has flushed the position 900.
func TestAheadAtStart(t *testing.T) {
	s := &State{Primary: "h1", Timeline: 1, Backends: []Backend{{Name: "h1"}, {Name: "h2"}}, Marks: Marks{Flushed: map[string]LSN{"h2": 900}}}
	for _, c := range []struct {
		name    string
		started int64
		run     Run
		want    string
	}{
		{"the first probe", 1, Run{Origin: 100, Replicated: 500}, ""},
		{"the same postmaster", 1, Run{Origin: 100, Replicated: 600}, ""},
		{"a crash, and no standby has reconnected", 3, Run{Origin: 600}, ""},
		{"a late probe of the old postmaster", 1, Run{Origin: 100, Replicated: 600}, ""},
		{"an earlier release", 4, Run{}, ""},
		{"a restored disk", 5, Run{Origin: 400, Replicated: 900}, "h2"},
		{"its next probe", 5, Run{Origin: 400, Replicated: 900}, "h2"},
	} {
		o := Observation{Backend: "h1", Timeline: 1, PostmasterAt: time.Unix(c.started, 0), Run: c.run}
		if got := s.AheadAtStart(o); got != c.want {
			t.Errorf("%s: AheadAtStart() = %q, want %q", c.name, got, c.want)
		}
		s.Marks = s.MarksAfter(o)
	}
}

// TestPrimaryHasLostWAL probes a primary that has started at position 400, after h2 had replayed up to 500.
func TestPrimaryHasLostWAL(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.Marks = Marks{Flushed: map[string]LSN{"h2": 500}, Replicated: 500, Postmaster: 1}
		s.probe.Run.Origin = 400
	}, func(s *scene) string { return s.AheadAtStart(s.probe) }, []sceneRow[string]{
		{"the standby is ahead", nil, "h2"},
		{"the probe is of another server", func(s *scene) { s.probe.Backend = "h3" }, ""},
		{"the primary has other data", func(s *scene) { s.probe.SystemID = 9 }, ""},
		{"the primary is on another timeline", func(s *scene) { s.probe.Timeline = 4 }, ""},
		{"its first position is unknown", func(s *scene) { s.probe.Run.Origin = 0 }, ""},
		{"it is on a DRBD disk", func(s *scene) { s.shareDisk("h1", "h3") }, ""},
		{"it has not restarted", func(s *scene) { s.Marks.Postmaster = s.probe.PostmasterAt.UnixMicro() }, ""},
		{"it has every complete record", func(s *scene) { s.Marks.Replicated = 400 }, ""},
		{"the standby has flushed no more", func(s *scene) { s.Marks.Flushed["h2"] = 400 }, ""},
		{"the standby is detached", func(s *scene) { s.Backend("h2").Status = StatusDetached }, ""},
	})
}

func TestComparable(t *testing.T) {
	checkScenes(t, nil, func(s *scene) bool { return s.Comparable("h2") }, []sceneRow[bool]{
		{"a standby", nil, true},
		{"it has been removed", func(s *scene) { s.Backends = s.Backends[:1] }, false},
		{"a restore is under way", func(s *scene) { s.apply(Command{Kind: KindBeginRestore, Backend: "h1"}) }, false},
		{"it is the primary", func(s *scene) { s.adopt("h2", 4) }, false},
		{"it is a DRBD host", func(s *scene) { s.shareDisk("h1", "h2") }, false},
		{"it needs a rebuild", func(s *scene) { s.Backend("h2").Status, s.Backend("h2").Rebuild = StatusDown, true }, false},
		{"it is detached", func(s *scene) { s.Backend("h2").Status = StatusDetached }, false},
		{"it is quarantined", func(s *scene) { s.Backend("h2").Status = StatusQuarantined }, false},
	})
}

func TestStandbyLacksWAL(t *testing.T) {
	checkScenes(t, func(s *scene) { s.local("h2").WAL = &WALExtent{High: 99} }, func(s *scene) bool { return s.local("h2").Lacks(100) }, []sceneRow[bool]{
		{"its files end earlier", nil, true},
		{"they may reach the position", func(s *scene) { s.local("h2").WAL.High = 100 }, false},
		{"they are unknown", func(s *scene) { s.local("h2").WAL = nil }, false},
		{"its agent has not reported", func(s *scene) { s.members["h2"].Local = nil }, false},
	})
}

func TestRestoredPrimary(t *testing.T) {
	restored, rebuild := Command{Kind: KindRestored, Backend: "h1"}, Command{Kind: KindMarkRebuild, Backend: "h1"}
	checkScenes(t, nil, func(s *scene) bool { return s.RestoredPrimary() != nil }, []sceneRow[bool]{
		{"the primary has lost WAL", func(s *scene) { s.apply(restored) }, true},
		{"its rebuild is canceled", func(s *scene) { s.apply(restored, Command{Kind: KindMarkRebuild, Backend: "h1", Off: true}) }, false},
		{"it needs a rebuild for another reason", func(s *scene) { s.apply(Command{Kind: KindClearPrimary}, rebuild) }, false},
	})
}

func TestRestoredPrimaryIsNotInService(t *testing.T) {
	checkSceneRefusals(t, func(s *scene) {
		s.apply(Command{Kind: KindClearPrimary})
		s.command = Command{Kind: KindRestored, Backend: "h1"}
	}, []sceneRow[string]{
		{"it is the former primary", nil, ""},
		{"it is detached", func(s *scene) { s.Backend("h1").Status = StatusDetached }, "h1 is detached"},
		{"it is being rebuilt", func(s *scene) { s.Backend("h1").Status, s.Backend("h1").Recovery = StatusRecovering, &Recovery{} }, "h1 is recovering"},
	})
}
