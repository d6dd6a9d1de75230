package cluster

import "testing"

func TestDefectPrevents(t *testing.T) {
	for d, want := range map[Defect]bool{
		{Blocks: CanFollow}:             true,
		{Blocks: CanFollow, Peer: "h1"}: true,
		{Blocks: CanFollow, Peer: "h3"}: false,
		{Blocks: CanLead}:               false,
	} {
		if got := d.Prevents(CanFollow, "h1"); got != want {
			t.Errorf("%#v: Prevents(CanFollow, h1) = %t, want %t", d, got, want)
		}
	}
}

// setDefect lets the agent of a backend report one defect.
func (s *scene) setDefect(backend string, d Defect) {
	s.local(backend).Readiness = &Readiness{Defects: []Defect{d}}
}

// TestEndangers gives h2 a defect that takes away all abilities.
func TestEndangers(t *testing.T) {
	peer := func(s *scene, name string) { s.setDefect("h2", Defect{Blocks: AllAbilities, Peer: name}) }
	checkScenes(t, func(s *scene) { peer(s, "") }, func(s *scene) Ability {
		return s.Endangers("h2", s.local("h2").Readiness.Defects[0])
	}, []sceneRow[Ability]{
		{"an ordinary standby", nil, AllAbilities},
		{"it has been removed", func(s *scene) { s.Backends = s.Backends[:1] }, 0},
		{"it is detached", func(s *scene) { s.Backend("h2").Status = StatusDetached }, 0},
		{"it is the only server", func(s *scene) { s.Primary, s.Backends = "", s.Backends[1:2] }, CanStart},
		{"the other server is detached", func(s *scene) {
			s.Primary, s.Backends = "", s.Backends[1:]
			s.Backend("h3").Status = StatusDetached
		}, CanStart},
		{"it has priority 0", func(s *scene) { s.Backend("h2").Preference.Rank = -1 }, CanStart | CanFollow},
		{"it is the primary, and all have priority 0", func(s *scene) {
			s.adopt("h2", 4)
			for i := range s.Backends {
				s.Backends[i].Preference.Rank = -1
			}
		}, CanStart | CanLead},
		{"it cannot follow h3", func(s *scene) { peer(s, "h3") }, AllAbilities},
		{"it cannot follow h3, which is down", func(s *scene) { peer(s, "h3"); s.Backend("h3").Status = StatusDown }, CanStart | CanLead},
	})
}

// TestDrawbacks considers the promotion of h2.
func TestDrawbacks(t *testing.T) {
	checkScenes(t, nil, func(s *scene) int { return s.reports().Drawbacks(&s.State, "h2") }, []sceneRow[int]{
		{"no server has a defect", nil, 0},
		{"its agent has not reported", func(s *scene) { delete(s.members, "h2") }, 0},
		{"it has been removed", func(s *scene) { s.Backends = s.Backends[:1] }, 0},
		{"h3 cannot follow it", func(s *scene) { s.setDefect("h3", Defect{Blocks: CanFollow, Peer: "h2"}) }, DefectWeight},
		{"it cannot lead", func(s *scene) { s.setDefect("h2", Defect{Blocks: CanLead}) }, DefectWeight * DefectWeight},
		{"it is damaged", func(s *scene) { s.Backend("h2").Damage.Error = "invalid page" }, DefectWeight * DefectWeight},
	})
}

func TestCannotFollow(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.setDefect("h2", Defect{Blocks: CanFollow})
		s.setDefect("h3", Defect{Blocks: CanFollow})
	}, func(s *scene) []string { return s.reports().CannotFollow(&s.State, "h2") }, []sceneRow[[]string]{
		{"h3 cannot follow h2", nil, []string{"h3"}},
		{"h3 is detached", func(s *scene) { s.Backend("h3").Status = StatusDetached }, nil},
		{"the two share a disk", func(s *scene) { s.shareDisk("h2", "h3") }, nil},
		{"only h2 is on a DRBD disk", func(s *scene) { s.shareDisk("h1", "h2") }, []string{"h3"}},
		{"only h3 is on a DRBD disk", func(s *scene) { s.shareDisk("h1", "h3") }, []string{"h3"}},
	})
}
