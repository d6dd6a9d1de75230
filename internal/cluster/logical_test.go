package cluster

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

// slotState returns a cluster whose primary h1 has the protected slot a, held by h2 and h3, and the other slot b.
func slotState() State {
	s := State{Epoch: 5, Format: Format, Primary: "h1", Timeline: 1, SystemID: 7, Logical: &Logical{
		ID: 4, Slots: []LogicalSlot{{Name: "a", Protected: true, Held: true}, {Name: "b"}}, Standbys: []string{"h2", "h3"}, Holders: []string{"h2", "h3"},
	}}
	for _, name := range []string{"h1", "h2", "h3"} {
		s.Backends = append(s.Backends, Backend{Name: name, Agent: name, Status: StatusUp, Role: RoleStandby})
	}
	s.Backends[0].Role = RolePrimary
	return s
}

// applySlots applies the commands, and checks that each resulting state survives a snapshot.
func applySlots(t *testing.T, s State, commands ...Command) State {
	t.Helper()
	for _, c := range commands {
		c.At, c.Expect = time.Unix(1000, 0), s.Epoch
		var err error
		if s, err = Apply(s, c); err != nil {
			t.Fatal(err)
		}
		data, _ := EncodeState(s)
		if read, err := DecodeState(data); err != nil || !reflect.DeepEqual(read.Logical, s.Logical) {
			t.Fatalf("after %s a snapshot has %+v, %v, want %+v", c, read.Logical, err, s.Logical)
		}
	}
	return s
}

func TestSlotsAtPromotion(t *testing.T) {
	at := time.Unix(1000, 0).UTC()
	adopt := Command{Kind: KindAdoptPrimary, Backend: "h2", Timeline: 2, SystemID: 7}
	s := applySlots(t, slotState(), Command{Kind: KindBegin, Backend: "h1", Operation: Failover}, Command{Kind: KindAdvance, Phase: PhaseDetach},
		Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2", Slots: &SlotPlan{Lose: []string{"b"}, Standbys: []string{"h3"}}}, adopt)
	want := &Logical{
		ID: s.Epoch, Slots: []LogicalSlot{{Name: "a", Protected: true}}, Unchecked: true, Copied: true, Standbys: []string{"h3"},
		Lost: []LostSlot{{Name: "b", At: at, Timeline: 2, Drop: true}},
	}
	if !reflect.DeepEqual(s.Logical, want) {
		t.Errorf("after a failover the record is %+v, want %+v", s.Logical, want)
	}

	s = applySlots(t, slotState(), Command{Kind: KindRestored, Backend: "h1"}, Command{Kind: KindAdoptPrimary, Backend: "h1", Timeline: 1, SystemID: 7, Renew: true})
	if got := len(s.Logical.Lost); got != 2 {
		t.Errorf("after the adoption of a restored primary %d slots are lost, want 2", got)
	}

	s = applySlots(t, slotState(), adopt)
	if lost := []LostSlot{{Name: "a", At: at, Timeline: 2}, {Name: "b", At: at, Timeline: 2}}; !slices.Equal(s.Logical.Lost, lost) {
		t.Errorf("after a promotion by hand the losses are %+v, want %+v", s.Logical.Lost, lost)
	}
	if _, err := Apply(s, Command{Kind: KindForgetSlots, Due: []string{"a", "c"}}); err == nil || !strings.Contains(err.Error(), `"c"`) {
		t.Errorf("forgetting an unknown slot gives %v, want an error that names it", err)
	}
	if s = applySlots(t, s, Command{Kind: KindForgetSlots, Due: []string{"a", "b"}}); s.Logical != nil {
		t.Errorf("after forget the record is %+v, want none", s.Logical)
	}
}

// TestTakeoverDistrustsHolders covers a standby whose cluster state may be older than the primary's list.
func TestTakeoverDistrustsHolders(t *testing.T) {
	for _, accepted := range []bool{false, true} {
		s := applySlots(t, slotState(), Command{Kind: KindTakeover, Takeover: &Takeover{Member: "h2", Off: []string{"h1", "h3"}, Manual: true, LossAccepted: accepted}})
		if got := s.Logical.Holds("h2"); got == accepted {
			t.Errorf("with an accepted loss %t, h2 is a holder: %t, want %t", accepted, got, !accepted)
		}
	}
}

func TestSlotCopies(t *testing.T) {
	ready := SlotState{Name: "a", Synced: true}
	for name, c := range map[string]struct {
		onH2           SlotState
		change         func(*State)
		ready, missing string
	}{
		"a synchronized copy": {ready, func(*State) {}, "h2", "h3"},
		"an invalidated copy": {SlotState{Name: "a", Synced: true, Invalid: true}, func(*State) {}, "", "h2 h3"},
		"a slot of its own":   {SlotState{Name: "a"}, func(*State) {}, "", "h2 h3"},
		"no holder":           {ready, func(s *State) { s.Logical.Holders = nil }, "", "h2 h3"},
		"flagged just now":    {ready, func(s *State) { s.Logical.Slots[0].Held = false }, "", "h2 h3"},
		"the other is down":   {ready, func(s *State) { s.Backends[2].Status = StatusDown }, "h2", ""},
		"copied by a script":  {SlotState{Name: "a"}, func(s *State) { s.Logical = &Logical{Mode: SlotsOff, Slots: []LogicalSlot{{Name: "a"}}} }, "h2", ""},
	} {
		s := slotState()
		c.change(&s)
		reports := Reports{"h2": {Report: Report{Local: &Local{Backend: "h2", Logical: &LogicalReport{Slots: []SlotState{c.onH2}}}}}}
		got := reports.SlotCopies(&s, reports.PrimarySlots(&s))[0]
		if strings.Join(got.Ready, " ") != c.ready || strings.Join(got.Missing, " ") != c.missing {
			t.Errorf("%s: ready on %v and missing on %v, want [%s] and [%s]", name, got.Ready, got.Missing, c.ready, c.missing)
		}
	}
}

func TestDescribeSlots(t *testing.T) {
	h2 := []string{"h2"}
	for _, c := range []struct {
		name   string
		record *Logical
		want   string
	}{
		{"no record", nil, "none"},
		{"no protected slot", &Logical{Slots: []LogicalSlot{{Name: "b"}}}, "b"},
		{"a held slot and an unprotected one", &Logical{Slots: []LogicalSlot{{"a", true, true}, {Name: "b"}}, Standbys: h2, Holders: h2}, "a, b; consumers wait for h2"},
		{"a slot that is not held yet", &Logical{Slots: []LogicalSlot{{"a", true, false}}, Standbys: h2, Holders: h2}, "a; consumers are to wait for h2"},
		{"a standby that is no holder yet", &Logical{Slots: []LogicalSlot{{"a", true, true}}, Standbys: h2}, "a; consumers are to wait for h2"},
	} {
		if got := c.record.describe(); got != c.want {
			t.Errorf("%s: describe() = %q, want %q", c.name, got, c.want)
		}
		if got, want := c.record.Holds("h2"), c.record != nil && c.record.Holders != nil; got != want || c.record.Holds("h3") {
			t.Errorf("%s: Holds(h2) = %t and Holds(h3) = %t, want %t and false", c.name, got, c.record.Holds("h3"), want)
		}
	}
}

// TestSlotsOnANewTimeline follows the slot a to timeline 4.
func TestSlotsOnANewTimeline(t *testing.T) {
	type fate struct{ kept, lost, onlyCopyCounts bool }
	failover := func(s *scene, plan SlotPlan) {
		s.beginFailover()
		s.apply(Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2", Slots: &plan})
		s.adopt("h2", 4)
	}
	checkScenes(t, func(s *scene) {
		s.Logical = &Logical{Slots: []LogicalSlot{{Name: "a", Protected: true}}}
	}, func(s *scene) fate {
		return fate{len(s.Logical.Slots) > 0, len(s.Logical.Lost) > 0, s.Logical.Copied}
	}, []sceneRow[fate]{
		{"a failover keeps it", func(s *scene) { failover(s, SlotPlan{}) }, fate{kept: true, onlyCopyCounts: true}},
		{"a failover loses it", func(s *scene) { failover(s, SlotPlan{Lose: []string{"a"}}) }, fate{lost: true}},
		{"a standby is promoted by hand", func(s *scene) { s.adopt("h2", 4) }, fate{lost: true}},
		{"that happens with logical_slots off", func(s *scene) { s.Logical.Mode = SlotsOff; s.adopt("h2", 4) }, fate{kept: true}},
		{"the same server continues", func(s *scene) { s.adopt("h1", 4) }, fate{kept: true}},
		{"it does so before its copies were checked", func(s *scene) {
			s.Logical.Unchecked, s.Logical.Copied = true, true
			s.adopt("h1", 4)
		}, fate{kept: true, onlyCopyCounts: true}},
	})
}
