package cluster

import (
	"slices"
	"testing"
)

// TestSyncWatch checks that a new synchronous standby counts as complete only after it is seen to have the
// earlier commits.
func TestSyncWatch(t *testing.T) {
	var w SyncWatch
	for i, look := range []struct {
		names    string
		end      LSN
		standbys []SyncStandby
		want     string
	}{
		{"", 100, nil, "none"},
		{"h2", 100, nil, "first 1 of []"},
		{"h2", 100, []SyncStandby{{Backend: "h2", Flush: 90}}, "first 1 of [h2]"},
		{"h2", 200, []SyncStandby{{Backend: "h2", Flush: 150}}, "first 1 of [h2]"},
		{"h2", 300, []SyncStandby{{Backend: "h2", Flush: 199}}, "first 1 of [h2]"},
		{"h2", 400, []SyncStandby{{Backend: "h2", Flush: 200}}, "first 1 of [h2], complete"},
		// h2 stays complete because commits wait for it
		{"h2", 900, []SyncStandby{{Backend: "h2", Flush: 200}}, "first 1 of [h2], complete"},
		{"h3", 900, []SyncStandby{{Backend: "h3", Flush: 900}}, "first 1 of [h3]"},
		{"h3", 900, []SyncStandby{{Backend: "h3", Flush: 900}}, "first 1 of [h3], complete"},
		// pg_receivewal may provide one of the two confirmations
		{"ANY 2 (*)", 900, []SyncStandby{{Backend: "h3", Flush: 900}, {Backend: "h2", Flush: 900}, {Flush: 900, Receiver: true}}, "any 1 of 2 [h2 h3]"},
		{"ANY 2 (*)", 900, []SyncStandby{{Backend: "h3", Flush: 900}, {Backend: "h2", Flush: 0}, {Flush: 900, Receiver: true}}, "any 1 of 2 [h2 h3], complete"},
		{"ANY 2 (*)", 900, []SyncStandby{{Backend: "h3", Flush: 900}, {Backend: "h2", Flush: 900}}, "any 2 of 2 [h2 h3]"},
		{"ANY 2 (*)", 900, []SyncStandby{{Backend: "h3", Flush: 900}, {Backend: "h2", Flush: 0}}, "any 2 of 2 [h2 h3]"},
		// dr is a standby outside the cluster
		{"ANY 1 (h2, dr)", 900, []SyncStandby{{Backend: "h2", Flush: 900}, {Flush: 900}}, "any 0 of 1 [h2]"},
		{"ANY 2 (h2, dr)", 900, []SyncStandby{{Backend: "h2", Flush: 900}, {Flush: 900}}, "any 1 of 1 [h2]"},
	} {
		names, err := ParseSyncNames(look.names)
		if err != nil {
			t.Fatal(err)
		}
		before := slices.Clone(look.standbys)
		if w = w.Next(names, look.end, look.standbys); w.View().String() != look.want {
			t.Errorf("look %d: %v, want %s", i+1, w.View(), look.want)
		}
		if !slices.Equal(before, look.standbys) {
			t.Errorf("look %d: what was given has changed", i+1)
		}
	}
}

// TestSyncViewNeedsABackend probes the same standbys twice, at position 100.
func TestSyncViewNeedsABackend(t *testing.T) {
	for _, c := range []struct {
		name     string
		standbys []SyncStandby
		want     string
	}{
		{"only an outside standby has caught up", []SyncStandby{{Backend: "h2", Flush: 99}, {Flush: 100}}, "any 0 of 1 [h2]"},
		{"only a receiver has caught up", []SyncStandby{{Backend: "h2", Flush: 99}, {Flush: 100, Receiver: true}}, "any 1 of 1 [h2]"},
		{"a backend counts even if it looks like a receiver", []SyncStandby{{Backend: "h2", Flush: 100, Receiver: true}}, "any 1 of 1 [h2], complete"},
	} {
		names := SyncNames{Method: SyncAny, Num: 1, Names: []string{"*"}}
		if got := new(SyncWatch).Next(names, 100, c.standbys).Next(names, 100, c.standbys).View().String(); got != c.want {
			t.Errorf("%s: the view is %q, want %q", c.name, got, c.want)
		}
	}
}

// TestSyncViewStaysComplete covers a standby that has reconnected between two probes, and has yet to report its position.
func TestSyncViewStaysComplete(t *testing.T) {
	var w SyncWatch
	for _, flush := range []LSN{100, 100, 0} {
		w = w.Next(SyncNames{SyncFirst, 1, []string{"h2"}}, 100, []SyncStandby{{Backend: "h2", Flush: flush}})
	}
	if !w.View().Complete {
		t.Errorf("the view is %v, want it complete", w.View())
	}
}
