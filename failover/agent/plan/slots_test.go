package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

func TestNextSlots(t *testing.T) {
	state := func(rebuild string) *cluster.State {
		s := &cluster.State{Primary: "h1"}
		for _, name := range []string{"h1", "h2", "h3"} {
			s.Backends = append(s.Backends, cluster.Backend{Name: name, Agent: name, Status: cluster.StatusUp, Rebuild: name == rebuild})
		}
		return s
	}
	down := state("")
	down.Backend("h3").Status = cluster.StatusDown
	h1, h2, h3 := Slot{Name: "pgproxy_h1", Restart: 50}, Slot{Name: "pgproxy_h2", Restart: 50}, Slot{Name: "pgproxy_h3", Restart: 50}
	lost, large, active := h3, h3, h3
	lost.Lost, large.RetainedBytes, active.Active = true, 2000, true
	idle := large
	idle.Unused = time.Minute
	largeActive := large
	largeActive.Active = true
	tests := []struct {
		name string
		view SlotView
		want string
	}{
		{"a primary makes them", SlotView{Backend: "h1", State: state("")}, "create h2, create h3"},
		{"and leaves them to their standbys", SlotView{Backend: "h1", State: state(""), Slots: []Slot{h2, active}}, ""},
		{"a backend that is gone", SlotView{Backend: "h1", State: state(""), Slots: []Slot{h2, h3, {Name: "pgproxy_h4"}}}, "drop h4"},
		{"one in use stays", SlotView{Backend: "h1", State: state(""), Slots: []Slot{h2, h3, {Name: "pgproxy_h4", Active: true}}}, ""},
		{"nothing is known yet", SlotView{Backend: "h1", State: &cluster.State{}, Slots: []Slot{h2, h3}}, ""},
		{"its log is gone", SlotView{Backend: "h1", State: state(""), Slots: []Slot{h2, lost}}, "drop h3, create h3"},
		{"too large, the server between two connections", SlotView{Backend: "h1", State: state(""), MaxRetained: 1000, Slots: []Slot{h2, large}}, ""},
		{"too large, its copy about to start", SlotView{Backend: "h1", State: state("h3"), MaxRetained: 1000, Slots: []Slot{h2, large}}, ""},
		{"too large, the server up and idle for long", SlotView{Backend: "h1", State: state(""), MaxRetained: 1000, Slots: []Slot{h2, idle}}, "drop h3, create h3"},
		{"too large, the server down for long", SlotView{Backend: "h1", State: down, MaxRetained: 1000, Slots: []Slot{h2, idle}}, "drop h3, create h3"},
		{"small, the server down for long", SlotView{Backend: "h1", State: down, MaxRetained: 3000, Slots: []Slot{h2, idle}}, ""},
		{"too large, and no bound", SlotView{Backend: "h1", State: state("h3"), Slots: []Slot{h2, idle}}, ""},
		{"too large, a copy is being made", SlotView{Backend: "h1", State: state("h3"), MaxRetained: 1000, Slots: []Slot{h2, largeActive}}, ""},
		{
			"a standby advances them",
			SlotView{Backend: "h2", State: state(""), Standby: true, KeepFrom: 100, Slots: []Slot{h1, h3}, Replayed: map[string]cluster.LSN{"h3": 80}},
			"advance h1 to 0/64, advance h3 to 0/50",
		},
		{
			"not beyond its last checkpoint",
			SlotView{Backend: "h2", State: state(""), Standby: true, KeepFrom: 60, Slots: []Slot{h1, h3}, Replayed: map[string]cluster.LSN{"h3": 80}},
			"advance h1 to 0/3C, advance h3 to 0/3C",
		},
		{
			"it was the primary, and they keep dead rows",
			SlotView{Backend: "h2", State: state(""), Standby: true, KeepFrom: 60, Slots: []Slot{rows(h1), rows(h3)}, Replayed: map[string]cluster.LSN{"h3": 80}},
			"drop h1, create h1, drop h3, create h3",
		},
		{
			"but one still needs the log",
			SlotView{Backend: "h2", State: state(""), Standby: true, KeepFrom: 100, Slots: []Slot{h1, rows(h3)}, Replayed: map[string]cluster.LSN{"h3": 80}},
			"advance h1 to 0/64, advance h3 to 0/50",
		},
		{
			"nor for one that nobody sees",
			SlotView{Backend: "h2", State: down, Standby: true, KeepFrom: 100, MaxRetained: 1000, Slots: []Slot{h1, h3}},
			"advance h1 to 0/64",
		},
		{
			"unless it holds too much",
			SlotView{Backend: "h2", State: down, Standby: true, KeepFrom: 100, MaxRetained: 1000, Slots: []Slot{h1, large}},
			"advance h1 to 0/64, advance h3 to 0/64",
		},
		{
			"a standby has no grace period after which it recreates a slot",
			SlotView{Backend: "h2", State: down, Standby: true, KeepFrom: 100, MaxRetained: 1000, Slots: []Slot{h1, idle}},
			"advance h1 to 0/64, advance h3 to 0/64",
		},
	}
	for _, tt := range tests {
		if text := describeChanges(NextSlots(tt.view)); text != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, text, tt.want)
		}
	}
}

// TestWhichSlotsAreKept checks the slots that h1 creates if it has none.
func TestWhichSlotsAreKept(t *testing.T) {
	standby := func(v *SlotView) { v.Standby, v.State.Primary = true, "h2" }
	for name, c := range map[string]struct {
		change func(*SlotView)
		want   string
	}{
		"a primary":                  {func(*SlotView) {}, "create h1, create h2, create h3"},
		"a primary without standbys": {func(v *SlotView) { v.State.Backends = v.State.Backends[:1] }, ""},
		"a primary with a holder":    {func(v *SlotView) { v.State.Logical.Holders = []string{"h3"} }, "create h1, create h2"},
		"a standby":                  {standby, "create h2, create h3"},
		"a standby with a holder":    {func(v *SlotView) { standby(v); v.State.Logical.Holders = []string{"h3"} }, "create h2, create h3"},
		"a primary on a DRBD disk that has no recorded owner": {func(v *SlotView) {
			v.State.Disk = &diskowner.Disk{Hosts: []string{"h1", "h2"}}
		}, "create h3"},
		"a standby of a DRBD pair": {func(v *SlotView) {
			standby(v)
			v.State.Disk = &diskowner.Disk{Hosts: []string{"h2", "h3"}, Holder: "h2", Term: 1}
		}, "create h2"},
	} {
		v := SlotView{Backend: "h1", MaxSlots: 10, State: &cluster.State{
			Primary: "h1", Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}, {Name: "h3"}}, Logical: &cluster.Logical{},
		}}
		c.change(&v)
		if got := describeChanges(NextSlots(v)); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

// TestSlotName pins the names, because the slots outlive a release. The suffix is the 32-bit FNV-1a hash of the backend name.
func TestSlotName(t *testing.T) {
	longest := strings.Repeat("a", 55)
	for backend, want := range map[string]string{
		"db_1":        "pgproxy_db_1",
		"db-1":        "pgproxy_db_1_4476ec01",
		"Db1":         "pgproxy__b1_79522f96",
		"köln":        "pgproxy_k_ln_a45a80cd",
		longest:       "pgproxy_" + longest,
		longest + "a": "pgproxy_" + longest[:46] + "_1bddf15d",
	} {
		if got := SlotName(backend); got != want {
			t.Errorf("SlotName(%q) = %q, want %q", backend, got, want)
		}
	}
}

func rows(s Slot) Slot {
	s.HasXmin = true
	return s
}

func describeChanges(all []SlotChange) string {
	var got []string
	for _, c := range all {
		switch {
		case c.Create != "":
			got = append(got, "create "+c.Create)
		case c.Drop != "":
			got = append(got, "drop "+c.Drop)
		default:
			got = append(got, fmt.Sprintf("advance %s to %v", c.Advance, c.To))
		}
	}
	return strings.ReplaceAll(strings.Join(got, ", "), SlotPrefix, "")
}

// TestNextSlotsOfOthers checks that an external receiver finds its slot on the next primary, and that the
// Slot is not ahead of the one on the last primary.
func TestNextSlotsOfOthers(t *testing.T) {
	state := &cluster.State{Primary: "h1", Timeline: 3, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}}}
	archive, copied := Slot{Name: "archive", Restart: 50}, MirroredSlots{"archive": 3}
	large, forgotten, lost, active := archive, archive, archive, archive
	large.RetainedBytes, lost.Lost, active.Active = 2000, true, true
	forgotten.RetainedBytes, forgotten.Unused = 2000, time.Minute
	type slots = map[string]cluster.LSN
	for _, tt := range []struct {
		name string
		slot Slot
		view SlotView // view of a standby
		want string
	}{
		{"it is new", Slot{}, SlotView{PrimarySlots: slots{"archive": 60}}, "create archive"},
		{"its receiver has got on", archive, SlotView{PrimarySlots: slots{"archive": 60}, Mirrored: copied}, "advance archive to 0/3C"},
		{"further than the last checkpoint here", archive, SlotView{PrimarySlots: slots{"archive": 200}, Mirrored: copied}, "advance archive to 0/64"},
		{"it keeps dead rows", rows(archive), SlotView{PrimarySlots: slots{"archive": 200}, Mirrored: copied}, "drop archive, create archive"},
		{"the copy is ahead", archive, SlotView{PrimarySlots: slots{"archive": 40}, Mirrored: copied}, ""},
		{"its owner has dropped it", archive, SlotView{PrimarySlots: slots{}, Mirrored: copied}, "drop archive"},
		{"but somebody receives from here", active, SlotView{PrimarySlots: slots{}, Mirrored: copied}, ""},
		{"or has, and is away for a moment", archive, SlotView{PrimarySlots: slots{}, Mirrored: MirroredSlots{"archive": 0}}, ""},
		{"and nobody uses the primary's", archive, SlotView{PrimarySlots: slots{"archive": 60}, Mirrored: MirroredSlots{"archive": 0}}, ""},
		{"the new primary never had it", archive, SlotView{PrimarySlots: slots{}, Mirrored: MirroredSlots{"archive": 2}}, ""},
		{"its log is gone here", lost, SlotView{PrimarySlots: slots{"archive": 60}, Mirrored: copied}, "drop archive, create archive"},
		{"and its owner has dropped it", lost, SlotView{PrimarySlots: slots{}, Mirrored: copied}, "drop archive"},
		{"the primary is not seen", archive, SlotView{Mirrored: copied}, ""},
		{"nor for long", large, SlotView{Mirrored: copied, MaxRetained: 1000}, "advance archive to 0/64"},
		{"it is forgotten", large, SlotView{PrimarySlots: slots{"archive": 50}, Mirrored: copied, MaxRetained: 1000}, "advance archive to 0/64"},
		{"it is this server's", archive, SlotView{PrimarySlots: slots{}}, ""},
		{"and has the name of one of the primary", archive, SlotView{PrimarySlots: slots{"archive": 60}}, ""},
	} {
		v := tt.view
		v.Backend, v.State, v.Standby, v.KeepFrom = "h2", state, true, 100
		v.Slots = []Slot{{Name: "pgproxy_h1", Active: true}}
		if tt.slot.Name != "" {
			v.Slots = append(v.Slots, tt.slot)
		}
		if text := describeChanges(NextSlots(v)); text != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, text, tt.want)
		}
	}
	h2 := Slot{Name: "pgproxy_h2", Active: true}
	for _, tt := range []struct {
		slot  Slot
		since uint32 // timeline of the last primary that had the slot
		want  string
	}{
		// the slot was used on this primary, so it is left alone
		{archive, 3, ""},
		{large, 3, ""},
		{lost, 3, ""},
		{forgotten, 3, ""},
		// no receiver has used the mirror yet
		{archive, 2, ""},
		{large, 2, ""},
		{forgotten, 2, "drop archive, create archive"},
	} {
		v := SlotView{Backend: "h1", State: state, Timeline: 3, MaxRetained: 1000, Slots: []Slot{h2, tt.slot}, Mirrored: MirroredSlots{"archive": tt.since}}
		if text := describeChanges(NextSlots(v)); text != tt.want {
			t.Errorf("on the primary %+v of timeline %d: got %q, want %q", tt.slot, tt.since, text, tt.want)
		}
	}
}

// TestNextCopies checks how the record of a mirrored slot changes with the server that its receiver streams
// from.
func TestNextCopies(t *testing.T) {
	state := &cluster.State{Primary: "h1", Timeline: 3, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}}}
	idle, active := []Slot{{Name: "archive"}, {Name: "pgproxy_h1"}}, []Slot{{Name: "archive", Active: true}}
	there := map[string]cluster.LSN{"archive": 60}
	for _, tt := range []struct {
		name string
		view SlotView
		want MirroredSlots
	}{
		{"it is to be copied", SlotView{Standby: true, PrimarySlots: there}, MirroredSlots{"archive": 3}},
		{"this standby had one of that name", SlotView{Standby: true, PrimarySlots: there, Slots: idle}, MirroredSlots{}},
		{"it was this server's when that was the primary", SlotView{Standby: true, PrimarySlots: there, Slots: idle, Mirrored: MirroredSlots{"archive": 2}}, MirroredSlots{"archive": 3}},
		{"the primary lacks it", SlotView{Standby: true, PrimarySlots: map[string]cluster.LSN{}, Slots: idle, Mirrored: MirroredSlots{"archive": 2}}, MirroredSlots{"archive": 2}},
		{"its receiver stays here", SlotView{Standby: true, PrimarySlots: there, Slots: active, Mirrored: MirroredSlots{"archive": 3}}, MirroredSlots{"archive": 0}},
		{"and is away for a moment", SlotView{Standby: true, PrimarySlots: there, Slots: idle, Mirrored: MirroredSlots{"archive": 0}}, MirroredSlots{"archive": 0}},
		{"or has gone to the primary", SlotView{Standby: true, PrimarySlots: there, ActiveOnPrimary: []string{"archive"}, Slots: idle, Mirrored: MirroredSlots{"archive": 0}}, MirroredSlots{"archive": 3}},
		{"it is new on the primary", SlotView{Timeline: 3, Slots: idle}, MirroredSlots{"archive": 3}},
		{"this server was promoted", SlotView{Timeline: 3, Slots: idle, Mirrored: MirroredSlots{"archive": 2}}, MirroredSlots{"archive": 2}},
		{"and its receiver has come", SlotView{Timeline: 3, Slots: active, Mirrored: MirroredSlots{"archive": 2}}, MirroredSlots{"archive": 3}},
	} {
		tt.view.State = state
		if got := tt.view.NextMirrored(); !maps.Equal(got, tt.want) {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}

// TestPrimaryKeepsWALForItsRewind checks that the primary's own slot stays at the last checkpoint that a standby has received.
func TestPrimaryKeepsWALForItsRewind(t *testing.T) {
	state := &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}}}
	own := Slot{Name: "pgproxy_h1", Restart: 100, RetainedBytes: 500}
	standby := func(restart cluster.LSN) Slot { return Slot{Name: "pgproxy_h2", Restart: restart, Active: true} }
	for name, c := range map[string]struct {
		slots    []Slot
		maxSlots int
		keep     uint64
		want     []SlotChange
	}{
		"it is made":                       {[]Slot{standby(400)}, 10, 0, []SlotChange{{Create: "pgproxy_h1"}}},
		"no slot to spare":                 {[]Slot{own, standby(400)}, 2, 0, []SlotChange{{Drop: "pgproxy_h1"}}},
		"checkpoint is received":           {[]Slot{own, standby(400)}, 10, 0, []SlotChange{{Advance: "pgproxy_h1", To: 200}}},
		"checkpoint after a cut":           {[]Slot{own, standby(250)}, 10, 0, nil},
		"it is at the checkpoint":          {[]Slot{{Name: own.Name, Restart: 200}, standby(400)}, 10, 0, nil},
		"it is invalidated":                {[]Slot{{Name: own.Name, Lost: true}, standby(400)}, 10, 0, []SlotChange{{Drop: own.Name}, {Create: own.Name}}},
		"an absent standby has a new slot": {[]Slot{own, {Name: "pgproxy_h2", Restart: 400}}, 10, 0, nil},
		"only an external receiver has it": {[]Slot{own, standby(250), {Name: "archive", Restart: 400, Active: true}}, 10, 0, nil},
		"beyond slot_keep":                 {[]Slot{own, standby(250)}, 10, 400, []SlotChange{{Advance: "pgproxy_h1", To: 200}}},
	} {
		got := NextSlots(SlotView{Backend: "h1", State: state, Slots: c.slots, Redo: 200, Checkpoint: 300, MaxSlots: c.maxSlots, MaxRetained: c.keep})
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
