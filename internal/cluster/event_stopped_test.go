package cluster

import "testing"

// TestStopNamesItsOperation checks the event for a planned stop. At a released level, it must stay as that release stores it.
func TestStopNamesItsOperation(t *testing.T) {
	for _, tt := range []struct {
		format int
		kind   OperationKind
		want   string
	}{{Format, MajorUpgrade, "upgrade"}, {Format, Switchover, "switchover"}, {Release120, MajorUpgrade, "switchover"}} {
		s := State{Format: tt.format, Backends: []Backend{{Name: "h1", Status: StatusUp}}, Operation: &Operation{Kind: tt.kind, Old: "h1"}}
		s, err := Apply(s, Command{Kind: KindSetStatus, Backend: "h1", Status: StatusDown, Switchover: true})
		if err != nil {
			t.Fatal(err)
		}
		if got, want := s.Events[0].Text(), "stopped for the "+tt.want; got != want {
			t.Errorf("the event of the %v at level %d is %q, want %q", tt.kind, tt.format, got, want)
		}
	}
}
