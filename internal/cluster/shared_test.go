package cluster

import (
	"slices"
	"strings"
	"testing"
)

func TestShare(t *testing.T) {
	s := State{Format: Format}
	for _, step := range []struct {
		what     string
		next     Shared
		refused  bool
		revision uint64
	}{
		{"a copy after a reset", Shared{Revision: 4, Restored: true}, false, 4},
		{"a newer copy", Shared{Revision: 5, Restored: true}, false, 5},
		{"an older copy", Shared{Revision: 3, Restored: true}, false, 5},
		{"an operator's change", Shared{Revision: 6, Values: map[string]string{"postgresql.a": "hunter2"}, Changed: []string{"postgresql.a"}}, false, 6},
		{"a concurrent change", Shared{Revision: 6}, true, 6},
		{"a copy after an operator's change", Shared{Revision: 9, Restored: true}, false, 6},
		{"too much text", Shared{Revision: 7, Values: map[string]string{"a": strings.Repeat("x", MaxSharedSize)}}, true, 6},
	} {
		var err error
		if s, err = Apply(s, Command{Kind: KindShare, Shared: &step.next}); (err != nil) != step.refused || s.Shared.Revision != step.revision {
			t.Errorf("%s: revision %d, %v; want revision %d and refused %t", step.what, s.Shared.Revision, err, step.revision, step.refused)
		}
	}
	if got, want := s.Events[len(s.Events)-1].Text(), "shared configuration changed (postgresql.a)"; got != want {
		t.Errorf("the last event is %q, want %q", got, want)
	}
	if _, err := Apply(State{Format: Release101}, Command{Kind: KindShare, Shared: &Shared{Revision: 1}}); err == nil {
		t.Error("a cluster with a member of an earlier release accepts the command, want an error")
	}
}

func TestExplainRejection(t *testing.T) {
	slots := &Logical{Slots: []LogicalSlot{{Name: "cdc"}}}
	shared := func(level string) *Shared { return &Shared{Values: map[string]string{"postgresql.wal_level": level}} }
	const needed = " (wal_level must be logical for the slots: cdc)"
	for _, c := range []struct {
		state State
		want  string
	}{
		{State{Shared: &Shared{}, Logical: slots}, "its host's own value of wal_level" + needed},
		{State{Shared: shared("replica"), Logical: slots}, "the shared value of wal_level" + needed},
		{State{Shared: shared("logical"), Logical: slots}, "the shared value of wal_level"},
		{State{}, "its host's own value of wal_level"},
	} {
		got := Rejection{Settings: []string{"wal_level"}, Step: RejectedStart}.Explain(&c.state)
		if want := "the server does not start with " + c.want; got != want {
			t.Errorf("Explain() = %q, want %q", got, want)
		}
	}
}

func TestChangedKeys(t *testing.T) {
	before, after := map[string]string{"same": "1", "changed": "1", "removed": ""}, map[string]string{"same": "1", "changed": "2", "added": ""}
	if got, want := ChangedKeys(before, after), []string{"added", "changed", "removed"}; !slices.Equal(got, want) {
		t.Errorf("ChangedKeys() = %q, want %q", got, want)
	}
}

func TestSlotsExplainOnlyAFailedStart(t *testing.T) {
	s := &State{Logical: &Logical{Slots: []LogicalSlot{{Name: "cdc"}}}}
	for _, r := range []Rejection{{Settings: []string{"wal_level"}, Step: RejectedValue}, {Settings: []string{"shared_buffers"}, Step: RejectedStart}} {
		if got := r.Explain(s); strings.Contains(got, "cdc") {
			t.Errorf("Explain() = %q, want no mention of the slots", got)
		}
	}
}
