package cluster

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

// trueOnes returns the sorted names of the predicates that hold.
func trueOnes(predicates map[string]bool) string {
	maps.DeleteFunc(predicates, func(_ string, holds bool) bool { return !holds })
	return strings.Join(slices.Sorted(maps.Keys(predicates)), " ")
}

func TestBackendPredicates(t *testing.T) {
	for _, c := range []struct {
		backend Backend
		want    string
	}{
		{Backend{Status: StatusUp, Role: RolePrimary}, "Active Eligible KeepsData Up"},
		{Backend{Status: StatusUp, Role: RoleStandby}, "Active Eligible InUseAsStandby KeepsData Up"},
		{Backend{Status: StatusDown, Role: RoleStandby}, "Active DownOrDetached Eligible KeepsData"},
		{Backend{Status: StatusDetached}, "DownOrDetached KeepsData"},
		{Backend{Status: StatusDetached, Rebuild: true}, "DownOrDetached"},
		{Backend{Status: StatusQuarantined, Rebuild: true}, "Active AwaitsRebuild"},
		{Backend{Status: StatusRecovering, Recovery: &Recovery{}}, "Rebuilding"},
	} {
		b := &c.backend
		got := trueOnes(map[string]bool{
			"Up": b.Up(), "InUseAsStandby": b.InUseAsStandby(), "DownOrDetached": b.DownOrDetached(), "Active": b.Active(),
			"Eligible": b.Eligible(), "AwaitsRebuild": b.AwaitsRebuild(), "Rebuilding": b.Rebuilding(), "KeepsData": b.KeepsData(),
		})
		if got != c.want {
			t.Errorf("%s %s, marked %t: got %q, want %q", b.Status, b.Role, b.Rebuild, got, c.want)
		}
	}
	if b := (*Backend)(nil); b.Up() || b.Rebuilding() || b.KeepsData() {
		t.Error("a predicate holds for a missing backend, want none")
	}
}

func TestEligibleWith(t *testing.T) {
	checkScenes(t, nil, func(s *scene) bool { return s.Backend("h2").EligibleWith(s.local("h2")) }, []sceneRow[bool]{
		{"a working standby", nil, true},
		{"it needs a rebuild", func(s *scene) { s.Backend("h2").Rebuild = true }, false},
		{"its rewind is unfinished", func(s *scene) { s.local("h2").Marker = true }, false},
		{"it replays a restored backup", func(s *scene) { s.local("h2").Replaying = true }, false},
	})
}

// TestReportPredicates asks about the backend h2, the position 100 on timeline 3 of system 7, and the operation 5.
func TestReportPredicates(t *testing.T) {
	s, o := newScene(t), &Operation{ID: 5}
	for _, c := range []struct {
		name  string
		local *Local
		want  string
	}{
		{"no report", nil, ""},
		{"a report on h2", &Local{Backend: "h2"}, "Describes"},
		{"a standby", &Local{Server: ServerStandby, SystemID: 7, Timeline: 3, End: 100}, "HasWAL OwnStandby"},
		{"a standby with less WAL", &Local{Server: ServerStandby, SystemID: 7, Timeline: 3, End: 99}, "OwnStandby"},
		{"a standby of another cluster", &Local{Server: ServerStandby, SystemID: 9}, ""},
		{"a primary", &Local{Server: ServerPrimary, SystemID: 7, Timeline: 3}, "IsPrimaryOn"},
		{"a primary on another timeline", &Local{Server: ServerPrimary, Timeline: 2, End: 100}, ""},
		{"a clean shutdown", &Local{Server: ServerStopped, Clean: true}, "StoppedCleanly"},
		{"a start after a clean shutdown", &Local{Server: ServerStarting, Clean: true}, ""},
		{"a crash", &Local{Server: ServerStopped}, "Crashed"},
		{"a fenced primary", &Local{Server: ServerStarting, Fenced: true}, "StillFenced"},
		{"a fenced primary that is back", &Local{Server: ServerPrimary, Fenced: true}, ""},
		{"progress in the operation", &Local{Operation: 5}, "ReportsOn"},
		{"a detached standby", &Local{Operation: 5, Detached: true}, "DetachedFor ReportsOn"},
		{"a standby that detached for an earlier operation", &Local{Operation: 4, Detached: true}, ""},
	} {
		l := c.local
		got := trueOnes(map[string]bool{
			"OwnStandby": s.OwnStandby(l), "Describes": l.Describes(s.Backend("h2")), "IsPrimaryOn": l.IsPrimaryOn(3), "StoppedCleanly": l.StoppedCleanly(),
			"Crashed": l.Crashed(), "StillFenced": l.StillFenced(), "HasWAL": l.HasWAL(3, 100), "ReportsOn": l.ReportsOn(o), "DetachedFor": l.DetachedFor(o),
		})
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
