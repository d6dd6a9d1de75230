package page

import (
	"testing"
	"time"
)

// TestPoint checks that rates include all members, even a restarted one, and that a new member counts from
// its second sample.
func TestPoint(t *testing.T) {
	load := func(primary, standby, fast, all uint64) Load {
		return Load{Reads: map[string]uint64{"weight": primary}, Statements: map[string]uint64{"h 1 primary": primary, "h2 standby": standby}, Took: []bucket{{0.001, fast}, {0.004, all}}}
	}
	before := map[string]Load{"h1": load(100, 1000, 1000, 1100), "h2": load(500, 0, 500, 500)}
	after := map[string]Load{"h1": load(150, 1100, 1098, 1250), "h2": load(50, 0, 50, 50), "h3": load(9999, 9999, 0, 9999)}
	p := newPoint(time.Unix(5, 0), 5*time.Second, Load{Clients: 7}, before, after)
	if p.Primary != 20 || p.Standby != 20 || p.By["h 1"] != 20 || p.By["h2"] != 20 || p.Clients != 7 || p.At != 5 {
		t.Errorf("%+v", p)
	}
	if got := p.Reads["weight"]; got != 100 {
		t.Errorf("the point has %d reads by weight, want 100", got)
	}
	// This is the 198th of 200 statements: 148 take up to 1 ms, and 52 are spread up to 4 ms.
	if p.Slow == nil || *p.Slow != 0.00388 {
		t.Errorf("99%% took less than %v", *p.Slow)
	}
	if p = newPoint(time.Unix(9, 0), 5*time.Second, Load{}, after, after); p.Slow != nil {
		t.Errorf("no statement took %v", *p.Slow)
	}
}
