package plan

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestLogicalWatch(t *testing.T) {
	record := &cluster.Logical{ID: 9, Slots: []cluster.LogicalSlot{{Name: "cdc", Protected: true}}, Standbys: []string{"h2"}}
	state := &cluster.State{Primary: "h1", Timeline: 1, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}}, Logical: record}
	both := []string{"pgproxy_h2", "archive"}
	var w LogicalWatch
	for i, step := range []struct {
		what          string
		listed        []string
		flushed, onH2 cluster.LSN
		holder        bool
		want          string
	}{
		{"the list lacks h2", both[1:], 10, 10, false, "set true, in force 0, lapsed false, streaming [h2], gone []"},
		{"a WAL sender may not have reloaded", both, 10, 10, false, "set false, in force 0, lapsed false, streaming [h2], gone []"},
		{"h2 lacks what a consumer may have", both, 30, 20, false, "set false, in force 0, lapsed false, streaming [h2], gone []"},
		{"h2 has caught up", both, 40, 30, false, "set false, in force 9, lapsed false, streaming [h2], gone []"},
		{"h2 confirms nothing", both, 40, 30, true, "set false, in force 9, lapsed false, streaming [h2], gone []"},
		{"for two seconds", both, 40, 30, true, "set false, in force 9, lapsed false, streaming [h2], gone []"},
		{"for three seconds", both, 40, 30, true, "set false, in force 9, lapsed false, streaming [], gone [h2]"},
		{"an operator has removed a holder", both[1:], 40, 40, true, "set false, in force 0, lapsed true, streaming [h2], gone []"},
		{"the leader has recorded that", both[1:], 40, 40, false, "set true, in force 0, lapsed false, streaming [h2], gone []"},
	} {
		if record.Holders = nil; step.holder {
			record.Holders = []string{"h2"}
		}
		s := w.Next(LogicalView{
			Now: time.Unix(int64(i), 0), State: state, Listed: step.listed, Usable: both, Flushed: step.flushed,
			Senders: []Sender{{Slot: "pgproxy_h2", Streams: true, Flush: step.onH2}},
		})
		got := fmt.Sprintf("set %t, in force %d, lapsed %t, streaming %v, gone %v", s.Set, s.Report.InForce, s.Report.Lapsed, s.Report.Streaming, s.Report.Gone)
		if got != step.want {
			t.Errorf("%s: %s, want %s", step.what, got, step.want)
		}
	}
	record.Holders = []string{"h2"}
	if s := w.Next(LogicalView{State: state, Listed: both}); !s.Report.Lapsed {
		t.Errorf("with an invalidated slot the report is %+v, want a lapse", s.Report)
	}
}

// TestLogicalWatchOfIdlePrimary checks the step after a primary has written nothing for longer than consumerWait.
func TestLogicalWatchOfIdlePrimary(t *testing.T) {
	const gone = "in force 0, streaming [], gone [h2]"
	for name, c := range map[string]struct {
		change func(*LogicalView)
		want   string
	}{
		"the standby has all WAL":        {func(*LogicalView) {}, "in force 9, streaming [h2], gone []"},
		"no slot is protected":           {func(v *LogicalView) { v.State.Logical.Slots[0].Protected = false }, "in force 0, streaming [h2], gone []"},
		"its slot is invalidated":        {func(v *LogicalView) { v.Usable = nil }, "in force 0, streaming [h2], gone []"},
		"it is still catching up":        {func(v *LogicalView) { v.Senders[0].Streams = false }, gone},
		"only another receiver has come": {func(v *LogicalView) { v.Senders[0].Slot = "archive" }, gone},
	} {
		record := &cluster.Logical{ID: 9, Slots: []cluster.LogicalSlot{{Name: "cdc", Protected: true}}, Standbys: []string{"h2"}}
		v := LogicalView{
			State:  &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}}, Logical: record},
			Listed: []string{"pgproxy_h2"}, Usable: []string{"pgproxy_h2"}, Flushed: 40, Senders: []Sender{{Slot: "pgproxy_h2", Streams: true, Flush: 40}},
		}
		c.change(&v)
		var w LogicalWatch
		w.Next(v)
		v.Now = v.Now.Add(2 * consumerWait)
		r := w.Next(v).Report
		if got := fmt.Sprintf("in force %d, streaming %v, gone %v", r.InForce, r.Streaming, r.Gone); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

// TestSlotOfAHolderIsKept checks that the primary does not recreate a slot at a later position than its standby has.
func TestSlotOfAHolderIsKept(t *testing.T) {
	for _, holders := range [][]string{nil, {"h2"}} {
		state := &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}}, Logical: &cluster.Logical{Holders: holders}}
		changes := NextSlots(SlotView{Backend: "h1", State: state, Slots: []Slot{{Name: "pgproxy_h2", Lost: true}}})
		if dropped := slices.Contains(changes, SlotChange{Drop: "pgproxy_h2"}); dropped != (holders == nil) {
			t.Errorf("with the holders %v the slot is dropped: %t, want %t", holders, dropped, !dropped)
		}
	}
}
