package plan

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestSlotsNeverFillTheDisk checks at which free space the WAL for h3 is given up. The disk has 100 GB, and the slot
// retains 2 GB.
func TestSlotsNeverFillTheDisk(t *testing.T) {
	const mb, gb = 1 << 20, 1 << 30
	const givenUp, advanced = "drop pgproxy_h3 for space, create pgproxy_h3", "advance pgproxy_h3 for space"
	status := func(s cluster.Status) func(*SlotView) { return func(v *SlotView) { v.State.Backends[2].Status = s } }
	standby := func(v *SlotView) { v.Standby, v.Backend, v.Slots[0].Name = true, "h2", "pgproxy_h1" }
	holder := func(name string) func(*SlotView) {
		return func(v *SlotView) { v.State.Logical = &cluster.Logical{Holders: []string{name}} }
	}
	// instead moves the retained WAL from the slot of h3 to a new slot.
	instead := func(v *SlotView, name string) {
		v.Slots = append(v.Slots, Slot{Name: name, Restart: gb, RetainedBytes: 2 * gb})
		v.Slots[1].Restart, v.Timeline = v.Redo, 2
	}
	mirror := func(seen uint32, onPrimary cluster.LSN) func(*SlotView) {
		return func(v *SlotView) {
			standby(v)
			instead(v, "backup")
			v.Mirrored, v.PrimarySlots = MirroredSlots{"backup": seen}, map[string]cluster.LSN{"backup": onPrimary}
		}
	}
	for name, tt := range map[string]struct {
		free   uint64
		change func(*SlotView)
		want   string
	}{
		"room for a checkpoint cycle": {1100 * mb, nil, ""},
		"less room":                   {1000 * mb, nil, givenUp},
		"large segments":              {3000 * mb, func(v *SlotView) { v.Space.Segment = 512 * mb }, givenUp},
		"the disk fills quickly":      {5 * gb, func(v *SlotView) { v.Space.Consumed = 2 * gb }, givenUp},
		"much WAL is retained":        {9 * gb, func(v *SlotView) { v.Slots[1].RetainedBytes = 40 * gb }, givenUp},
		"little WAL is retained":      {1000 * mb, func(v *SlotView) { v.Slots[1].RetainedBytes = 200 * mb }, ""},
		"the space is unknown":        {0, func(v *SlotView) { v.Space = Space{} }, ""},
		"the slot frees nothing":      {mb, func(v *SlotView) { v.Slots[1].Restart = v.Redo - mb }, ""},
		"the slot retains nothing":    {mb, func(v *SlotView) { v.Slots[1] = Slot{Name: "pgproxy_h3"} }, ""},
		"the lost host's sender runs": {1000 * mb, func(v *SlotView) { v.Slots[1].Active = true }, givenUp},

		"a rebuild runs":           {40 * mb, status(cluster.StatusRecovering), ""},
		"a rebuild fills the disk": {30 * mb, status(cluster.StatusRecovering), givenUp},
		"a rewind runs":            {40 * mb, func(v *SlotView) { v.Returning = []string{"h3"} }, ""},
		"the server keeps commits": {1000 * mb, func(v *SlotView) {
			status(cluster.StatusQuarantined)(v)
			v.State.Problems = []cluster.Problem{{Kind: cluster.ProblemCommitsKept, Backend: "h3"}}
		}, givenUp},
		"the standby lags": {40 * mb, status(cluster.StatusUp), ""},

		"other files fill the disk": {mb, func(v *SlotView) { status(cluster.StatusUp)(v); v.Slots[1].Restart = v.Redo - 100*mb }, ""},
		"the primary's own slot":    {mb, func(v *SlotView) { instead(v, "pgproxy_h1"); v.MaxSlots, v.Checkpoint = 10, v.Redo }, "advance pgproxy_h1 for space"},
		"another tool's slot":       {mb, func(v *SlotView) { instead(v, "backup") }, ""},

		"an unused mirror after a promotion": {mb, func(v *SlotView) { instead(v, "backup"); v.Mirrored = MirroredSlots{"backup": 1} }, "drop backup for space, create backup"},
		"a mirror that was used since":       {mb, func(v *SlotView) { instead(v, "backup"); v.Mirrored = MirroredSlots{"backup": 2} }, ""},

		"a holder of logical slots":     {mb, holder("h3"), "release pgproxy_h3"},
		"a holder, and there is room":   {1100 * mb, holder("h3"), ""},
		"another standby is the holder": {mb, holder("h2"), givenUp},

		"on a standby with room":  {1100 * mb, standby, ""},
		"on a standby":            {1000 * mb, standby, advanced},
		"the WAL is not archived": {mb, func(v *SlotView) { standby(v); v.Unarchived = gb }, ""},
		"h3 has replayed the WAL": {mb, func(v *SlotView) { standby(v); v.Replayed = map[string]cluster.LSN{"h3": 3 * gb} }, "advance pgproxy_h3"},

		"a mirror whose receiver lags":           {mb, mirror(2, gb), "advance backup for space"},
		"a mirror whose receiver has caught up":  {mb, mirror(2, 3*gb), "advance backup"},
		"a mirror that the new primary lacks":    {mb, func(v *SlotView) { mirror(1, 0)(v); clear(v.PrimarySlots) }, "advance backup for space"},
		"the receiver has left this standby":     {mb, mirror(0, 3*gb), "advance backup for space"},
		"it has left, and there is room":         {40 * mb, mirror(0, gb), ""},
		"the receiver streams from this standby": {mb, func(v *SlotView) { mirror(0, gb)(v); v.Slots[2].Active = true }, ""},
	} {
		v := SlotView{
			Backend: "h1", Redo: 3 * gb, KeepFrom: 3 * gb, Space: Space{Free: tt.free, Total: 100 * gb, Segment: 16 * mb, MaxWAL: gb},
			State: &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}, {Name: "h3", Status: cluster.StatusDown}}},
			Slots: []Slot{{Name: "pgproxy_h2", Restart: 3 * gb, Active: true}, {Name: "pgproxy_h3", Restart: gb, RetainedBytes: 2 * gb}},
		}
		if tt.change != nil {
			tt.change(&v)
		}
		var got []string
		for _, c := range NextSlots(v) {
			verb := []string{"create", "drop", "advance"}[slices.IndexFunc([]string{c.Create, c.Drop, c.Advance}, func(s string) bool { return s != "" })]
			got = append(got, fmt.Sprint(verb, " ", c.Create, c.Drop, c.Advance, map[bool]string{true: " for space"}[c.ForSpace]))
		}
		for _, slot := range v.HoldersToRelease() {
			got = append(got, "release "+slot)
		}
		if strings.Join(got, ", ") != tt.want {
			t.Errorf("%s: the changes are %q, want %q", name, got, tt.want)
		}
	}
}

func TestCopyLimit(t *testing.T) {
	const mb, gb = 1 << 20, 1 << 30
	for name, tt := range map[string]struct {
		free     uint64
		retained []uint64
		want     uint64
	}{
		"there is room":             {2 * gb, []uint64{3 * gb}, 0},
		"a copy fills the disk":     {gb, []uint64{3 * gb}, 3*gb - 32*mb},
		"so do two copies":          {gb, []uint64{2 * gb, 100 * mb, 3 * gb}, 2*gb - 32*mb},
		"other files fill the disk": {mb, []uint64{900 * mb}, 0},
	} {
		v := SlotView{Standby: true, KeepFrom: 10 * gb, Space: Space{Free: tt.free, Total: 100 * gb, Segment: 16 * mb, MaxWAL: gb}}
		var copies []Slot
		for _, bytes := range tt.retained {
			copies = append(copies, Slot{Restart: v.KeepFrom - cluster.LSN(bytes), RetainedBytes: bytes})
		}
		if got := v.CopyLimit(copies); got != tt.want {
			t.Errorf("%s: CopyLimit() = %d, want %d", name, got, tt.want)
		}
	}
}
