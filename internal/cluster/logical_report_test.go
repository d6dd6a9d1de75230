package cluster

import (
	"fmt"
	"testing"
)

func TestPrimarySlots(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.Logical = &Logical{Slots: []LogicalSlot{{Name: "recorded"}}}
		s.local("h1").Logical = &LogicalReport{Timeline: 3, Slots: []SlotState{{Name: "reported"}}}
	}, func(s *scene) string { return s.reports().PrimarySlots(&s.State)[0].Name }, []sceneRow[string]{
		{"the agent reports them", nil, "reported"},
		{"the report is from another timeline", func(s *scene) { s.local("h1").Logical.Timeline = 2 }, "recorded"},
		{"the report is on another backend", func(s *scene) { s.local("h1").Backend = "old" }, "recorded"},
		{"the agent has not reported", func(s *scene) { delete(s.members, "h1") }, "recorded"},
		{"there is no primary", (*scene).beginFailover, "recorded"},
	})
}

// TestCopyOfASlot examines the copy of the held slot a on h2, which is the only standby.
func TestCopyOfASlot(t *testing.T) {
	copied := func(s *scene) *SlotState { return &s.local("h2").Logical.Slots[0] }
	noCopy := func(s *scene) { s.local("h2").Logical.Slots = nil }
	checkScenes(t, func(s *scene) {
		s.Backends = s.Backends[:2]
		s.Logical = &Logical{Slots: []LogicalSlot{{Name: "a", Protected: true, Held: true}}, Holders: []string{"h2"}}
		s.local("h2").Logical = &LogicalReport{Slots: []SlotState{{Name: "a", Synced: true}}}
	}, func(s *scene) string {
		c := s.reports().SlotCopies(&s.State, []SlotState{{Name: "a"}})[0]
		return fmt.Sprintf("ready %v, missing %v", c.Ready, c.Missing)
	}, []sceneRow[string]{
		{"the copy is safe", nil, "ready [h2], missing []"},
		{"the copy is invalidated", func(s *scene) { copied(s).Invalid = true }, "ready [], missing [h2]"},
		{"only another slot is copied", func(s *scene) { copied(s).Name = "b" }, "ready [], missing [h2]"},
		{"the slot is not held yet", func(s *scene) { s.Logical.Slots[0].Held = false }, "ready [], missing [h2]"},
		{"the standby is no holder", func(s *scene) { s.Logical.Holders = nil }, "ready [], missing [h2]"},
		{"an unprotected slot needs no copy", func(s *scene) { noCopy(s); s.Logical.Slots = nil }, "ready [], missing []"},
		{"every slot needs one with logical_slots all", func(s *scene) { noCopy(s); s.Logical = &Logical{Mode: SlotsAll} }, "ready [], missing [h2]"},
		{"a standby that is down needs none", func(s *scene) { noCopy(s); s.Backend("h2").Status = StatusDown }, "ready [], missing []"},
		{"a standby without an agent needs none", func(s *scene) { s.Backend("h2").Agent = "" }, "ready [], missing []"},
		{"a standby with priority 0 needs none", func(s *scene) { noCopy(s); s.Backend("h2").Preference.Rank = -1 }, "ready [], missing []"},
	})
}
