package cluster

import (
	"testing"
	"time"
)

// TestChangeCountsFromPrimaryDown checks that the time without writes includes the time for which the primary
// was down before it returned as a standby. Older format levels must keep their result.
func TestChangeCountsFromPrimaryDown(t *testing.T) {
	for format, want := range map[int]time.Duration{Release100: time.Second, Release101: 11 * time.Second} {
		s, at := State{Format: format}, func(seconds int64) time.Time { return time.Unix(seconds, 0) }
		for _, c := range []Command{
			{Kind: KindConfigure, At: at(1), Backends: []Spec{{Name: "h1", Address: "h1:5432"}}},
			{Kind: KindAdoptPrimary, At: at(2), Backend: "h1", Timeline: 1, SystemID: 7},
			{Kind: KindSetStatus, At: at(10), Backend: "h1", Status: StatusDown},
			{Kind: KindClearPrimary, At: at(20)},
			{Kind: KindAdoptPrimary, At: at(21), Backend: "h1", Timeline: 2, SystemID: 7},
		} {
			var err error
			if s, err = Apply(s, c); err != nil {
				t.Fatal(err)
			}
		}
		if got := s.LastChange().NoWrites; got != want {
			t.Errorf("format %d: no writes for %v, want %v", format, got, want)
		}
	}
}

// TestLossIsUnknown checks the entries in which the same server continues but may have lost data.
func TestLossIsUnknown(t *testing.T) {
	for name, commands := range map[string][]Command{
		"unchecked restart": {{Kind: KindOutage}, {Kind: KindOutage, Off: true, Reason: "no standby was reachable"}},
		"adopted restore":   {{Kind: KindRestored, Backend: "a"}, {Kind: KindAdoptPrimary, Backend: "a", Timeline: 1, SystemID: 7, Renew: true}},
	} {
		s := State{Format: Format, Primary: "a", Timeline: 1, SystemID: 7, Backends: []Backend{{Name: "a", Status: StatusUp, Role: RolePrimary}}}
		for _, c := range commands {
			var err error
			if s, err = Apply(s, c); err != nil {
				t.Fatal(err)
			}
		}
		if len(s.Changes) != 1 || s.Changes[0].Lost != nil || s.Changes[0].UnknownCause.Or(s.Changes[0].Unknown) == "" {
			t.Errorf("%s: the history is %+v, want one entry with an unknown loss", name, s.Changes)
		}
	}
}
