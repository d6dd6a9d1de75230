package agent

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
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
	h1, h2, h3 := slot{name: "pgproxy_h1", restart: 50}, slot{name: "pgproxy_h2", restart: 50}, slot{name: "pgproxy_h3", restart: 50}
	lost, large, active := h3, h3, h3
	lost.lost, large.retainedBytes, active.active = true, 2000, true
	idle := large
	idle.unused = time.Minute
	largeActive := large
	largeActive.active = true
	tests := []struct {
		name string
		view slotView
		want string
	}{
		{"a primary makes them", slotView{backend: "h1", state: state("")}, "create h2, create h3"},
		{"and leaves them to their standbys", slotView{backend: "h1", state: state(""), slots: []slot{h2, active}}, ""},
		{"a backend that is gone", slotView{backend: "h1", state: state(""), slots: []slot{h2, h3, {name: "pgproxy_h4"}}}, "drop h4"},
		{"one in use stays", slotView{backend: "h1", state: state(""), slots: []slot{h2, h3, {name: "pgproxy_h4", active: true}}}, ""},
		{"nothing is known yet", slotView{backend: "h1", state: &cluster.State{}, slots: []slot{h2, h3}}, ""},
		{"its log is gone", slotView{backend: "h1", state: state(""), slots: []slot{h2, lost}}, "drop h3, create h3"},
		{"too large, the server between two connections", slotView{backend: "h1", state: state(""), maxRetained: 1000, slots: []slot{h2, large}}, ""},
		{"too large, its copy about to start", slotView{backend: "h1", state: state("h3"), maxRetained: 1000, slots: []slot{h2, large}}, ""},
		{"too large, the server up and idle for long", slotView{backend: "h1", state: state(""), maxRetained: 1000, slots: []slot{h2, idle}}, "drop h3, create h3"},
		{"too large, the server down for long", slotView{backend: "h1", state: down, maxRetained: 1000, slots: []slot{h2, idle}}, "drop h3, create h3"},
		{"too large, and no bound", slotView{backend: "h1", state: state("h3"), slots: []slot{h2, idle}}, ""},
		{"too large, a copy is being made", slotView{backend: "h1", state: state("h3"), maxRetained: 1000, slots: []slot{h2, largeActive}}, ""},
		{
			"a standby advances them",
			slotView{backend: "h2", state: state(""), standby: true, keepFrom: 100, slots: []slot{h1, h3}, replayed: map[string]cluster.LSN{"h3": 80}},
			"advance h1 to 0/64, advance h3 to 0/50",
		},
		{
			"not beyond its last checkpoint",
			slotView{backend: "h2", state: state(""), standby: true, keepFrom: 60, slots: []slot{h1, h3}, replayed: map[string]cluster.LSN{"h3": 80}},
			"advance h1 to 0/3C, advance h3 to 0/3C",
		},
		{
			"it was the primary, and they keep dead rows",
			slotView{backend: "h2", state: state(""), standby: true, keepFrom: 60, slots: []slot{rows(h1), rows(h3)}, replayed: map[string]cluster.LSN{"h3": 80}},
			"drop h1, create h1, drop h3, create h3",
		},
		{
			"but one still needs the log",
			slotView{backend: "h2", state: state(""), standby: true, keepFrom: 100, slots: []slot{h1, rows(h3)}, replayed: map[string]cluster.LSN{"h3": 80}},
			"advance h1 to 0/64, advance h3 to 0/50",
		},
		{
			"nor for one that nobody sees",
			slotView{backend: "h2", state: down, standby: true, keepFrom: 100, maxRetained: 1000, slots: []slot{h1, h3}},
			"advance h1 to 0/64",
		},
		{
			"unless it holds too much",
			slotView{backend: "h2", state: down, standby: true, keepFrom: 100, maxRetained: 1000, slots: []slot{h1, large}},
			"advance h1 to 0/64, advance h3 to 0/64",
		},
	}
	for _, tt := range tests {
		if text := describeChanges(nextSlots(tt.view)); text != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, text, tt.want)
		}
	}
}

func rows(s slot) slot {
	s.hasXmin = true
	return s
}

func describeChanges(all []slotChange) string {
	var got []string
	for _, c := range all {
		switch {
		case c.create != "":
			got = append(got, "create "+c.create)
		case c.drop != "":
			got = append(got, "drop "+c.drop)
		default:
			got = append(got, fmt.Sprintf("advance %s to %v", c.advance, c.to))
		}
	}
	return strings.ReplaceAll(strings.Join(got, ", "), slotPrefix, "")
}

// TestNextSlotsOfOthers checks that an external receiver finds its slot on the next primary, and that the
// slot is not ahead of the one on the last primary.
func TestNextSlotsOfOthers(t *testing.T) {
	state := &cluster.State{Primary: "h1", Timeline: 3, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}}}
	archive, copied := slot{name: "archive", restart: 50}, mirroredSlots{"archive": 3}
	large, forgotten, lost, active := archive, archive, archive, archive
	large.retainedBytes, lost.lost, active.active = 2000, true, true
	forgotten.retainedBytes, forgotten.unused = 2000, time.Minute
	type slots = map[string]cluster.LSN
	for _, tt := range []struct {
		name string
		slot slot
		view slotView // view of a standby
		want string
	}{
		{"it is new", slot{}, slotView{primarySlots: slots{"archive": 60}}, "create archive"},
		{"its receiver has got on", archive, slotView{primarySlots: slots{"archive": 60}, mirrored: copied}, "advance archive to 0/3C"},
		{"further than the last checkpoint here", archive, slotView{primarySlots: slots{"archive": 200}, mirrored: copied}, "advance archive to 0/64"},
		{"it keeps dead rows", rows(archive), slotView{primarySlots: slots{"archive": 200}, mirrored: copied}, "drop archive, create archive"},
		{"the copy is ahead", archive, slotView{primarySlots: slots{"archive": 40}, mirrored: copied}, ""},
		{"its owner has dropped it", archive, slotView{primarySlots: slots{}, mirrored: copied}, "drop archive"},
		{"but somebody receives from here", active, slotView{primarySlots: slots{}, mirrored: copied}, ""},
		{"or has, and is away for a moment", archive, slotView{primarySlots: slots{}, mirrored: mirroredSlots{"archive": 0}}, ""},
		{"and nobody uses the primary's", archive, slotView{primarySlots: slots{"archive": 60}, mirrored: mirroredSlots{"archive": 0}}, ""},
		{"the new primary never had it", archive, slotView{primarySlots: slots{}, mirrored: mirroredSlots{"archive": 2}}, ""},
		{"its log is gone here", lost, slotView{primarySlots: slots{"archive": 60}, mirrored: copied}, "drop archive, create archive"},
		{"the primary is not seen", archive, slotView{mirrored: copied}, ""},
		{"nor for long", large, slotView{mirrored: copied, maxRetained: 1000}, "advance archive to 0/64"},
		{"it is forgotten", large, slotView{primarySlots: slots{"archive": 50}, mirrored: copied, maxRetained: 1000}, "advance archive to 0/64"},
		{"it is this server's", archive, slotView{primarySlots: slots{}}, ""},
		{"and has the name of one of the primary", archive, slotView{primarySlots: slots{"archive": 60}}, ""},
	} {
		v := tt.view
		v.backend, v.state, v.standby, v.keepFrom = "h2", state, true, 100
		v.slots = []slot{{name: "pgproxy_h1", active: true}}
		if tt.slot.name != "" {
			v.slots = append(v.slots, tt.slot)
		}
		if text := describeChanges(nextSlots(v)); text != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, text, tt.want)
		}
	}
	h2 := slot{name: "pgproxy_h2", active: true}
	for _, tt := range []struct {
		slot  slot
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
		v := slotView{backend: "h1", state: state, timeline: 3, maxRetained: 1000, slots: []slot{h2, tt.slot}, mirrored: mirroredSlots{"archive": tt.since}}
		if text := describeChanges(nextSlots(v)); text != tt.want {
			t.Errorf("on the primary %+v of timeline %d: got %q, want %q", tt.slot, tt.since, text, tt.want)
		}
	}
}

// TestNextCopies checks how the record of a mirrored slot changes with the server that its receiver streams
// from.
func TestNextCopies(t *testing.T) {
	state := &cluster.State{Primary: "h1", Timeline: 3, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}}}
	idle, active := []slot{{name: "archive"}, {name: "pgproxy_h1"}}, []slot{{name: "archive", active: true}}
	there := map[string]cluster.LSN{"archive": 60}
	for _, tt := range []struct {
		name string
		view slotView
		want mirroredSlots
	}{
		{"it is to be copied", slotView{standby: true, primarySlots: there}, mirroredSlots{"archive": 3}},
		{"this standby had one of that name", slotView{standby: true, primarySlots: there, slots: idle}, mirroredSlots{}},
		{"it was this server's when that was the primary", slotView{standby: true, primarySlots: there, slots: idle, mirrored: mirroredSlots{"archive": 2}}, mirroredSlots{"archive": 3}},
		{"the primary lacks it", slotView{standby: true, primarySlots: map[string]cluster.LSN{}, slots: idle, mirrored: mirroredSlots{"archive": 2}}, mirroredSlots{"archive": 2}},
		{"its receiver stays here", slotView{standby: true, primarySlots: there, slots: active, mirrored: mirroredSlots{"archive": 3}}, mirroredSlots{"archive": 0}},
		{"and is away for a moment", slotView{standby: true, primarySlots: there, slots: idle, mirrored: mirroredSlots{"archive": 0}}, mirroredSlots{"archive": 0}},
		{"or has gone to the primary", slotView{standby: true, primarySlots: there, activeOnPrimary: []string{"archive"}, slots: idle, mirrored: mirroredSlots{"archive": 0}}, mirroredSlots{"archive": 3}},
		{"it is new on the primary", slotView{timeline: 3, slots: idle}, mirroredSlots{"archive": 3}},
		{"this server was promoted", slotView{timeline: 3, slots: idle, mirrored: mirroredSlots{"archive": 2}}, mirroredSlots{"archive": 2}},
		{"and its receiver has come", slotView{timeline: 3, slots: active, mirrored: mirroredSlots{"archive": 2}}, mirroredSlots{"archive": 3}},
	} {
		tt.view.state = state
		if got := tt.view.nextMirrored(); !maps.Equal(got, tt.want) {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}

// TestPrimaryKeepsWALForItsRewind checks that the primary's own slot stays at the last checkpoint that a standby has received.
func TestPrimaryKeepsWALForItsRewind(t *testing.T) {
	state := &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}}}
	own := slot{name: "pgproxy_h1", restart: 100, retainedBytes: 500}
	standby := func(restart cluster.LSN) slot { return slot{name: "pgproxy_h2", restart: restart, active: true} }
	for name, c := range map[string]struct {
		slots    []slot
		maxSlots int
		keep     uint64
		want     []slotChange
	}{
		"it is made":             {[]slot{standby(400)}, 10, 0, []slotChange{{create: "pgproxy_h1"}}},
		"no slot to spare":       {[]slot{own, standby(400)}, 2, 0, []slotChange{{drop: "pgproxy_h1"}}},
		"checkpoint is received": {[]slot{own, standby(400)}, 10, 0, []slotChange{{advance: "pgproxy_h1", to: 200}}},
		"checkpoint after a cut": {[]slot{own, standby(250)}, 10, 0, nil},
		"beyond slot_keep":       {[]slot{own, standby(250)}, 10, 400, []slotChange{{advance: "pgproxy_h1", to: 200}}},
	} {
		got := nextSlots(slotView{backend: "h1", state: state, slots: c.slots, redo: 200, checkpoint: 300, maxSlots: c.maxSlots, maxRetained: c.keep})
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
