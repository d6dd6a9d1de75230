package cluster

import (
	"testing"
	"time"
)

// TestAheadAtStart passes a series of probes to a State in which h2 has flushed the position 900.
func TestAheadAtStart(t *testing.T) {
	s := &State{Primary: "h1", Timeline: 1, Backends: []Backend{{Name: "h1"}, {Name: "h2"}}, Marks: Marks{Flushed: map[string]LSN{"h2": 900}}}
	for _, c := range []struct {
		name    string
		started int64
		run     Run
		want    string
	}{
		{"the first probe", 1, Run{Origin: 100, Replicated: 500}, ""},
		{"the same postmaster", 1, Run{Origin: 100, Replicated: 600}, ""},
		{"a crash, and no standby has reconnected", 3, Run{Origin: 600}, ""},
		{"a late probe of the old postmaster", 1, Run{Origin: 100, Replicated: 600}, ""},
		{"an earlier release", 4, Run{}, ""},
		{"a restored disk", 5, Run{Origin: 400, Replicated: 900}, "h2"},
		{"its next probe", 5, Run{Origin: 400, Replicated: 900}, "h2"},
	} {
		o := Observation{Backend: "h1", Timeline: 1, PostmasterAt: time.Unix(c.started, 0), Run: c.run}
		if got := s.AheadAtStart(o); got != c.want {
			t.Errorf("%s: AheadAtStart() = %q, want %q", c.name, got, c.want)
		}
		s.Marks = s.MarksAfter(o)
	}
}
