package partial

import (
	"reflect"
	"testing"
	"time"
)

func TestDrawHarmless(t *testing.T) {
	modes := map[Mode]bool{}
	for seed := range uint64(3) {
		seen := map[string]bool{}
		for _, c := range DrawHarmless(seed, len(conditions)) {
			seen[c.Faults[0].Part+c.Faults[0].How], modes[c.Mode] = true, true
			if !c.IsHarmless() || c.Faults[1].Kind != Crash || c.Demand().Within == 0 {
				t.Errorf("%s with %+v is not a condition and a crash with a bound", c, c.Demand())
			}
			if got := one(t, c.String()); !reflect.DeepEqual(got, c) {
				t.Errorf("%s is read as %s", c, got)
			}
		}
		if len(seen) != len(conditions) {
			t.Errorf("seed %d draws %v, want all %d conditions", seed, seen, len(conditions))
		}
	}
	if len(modes) != len(Modes) {
		t.Errorf("the drawn modes are %v, want %v", modes, Modes)
	}
}

func TestRateLimitMeetsAnElection(t *testing.T) {
	for seed := range uint64(3) {
		if found, err := Parse("auto/all-connections-limited+standby-host-lost", seed); err != nil || found[0].Leader != Standby {
			t.Errorf("seed %d: %v, %v; want the leader on the lost host", seed, found, err)
		}
	}
}

func TestUnhindered(t *testing.T) {
	period := func(from, to int64) Gap { return Gap{time.Unix(from, 0), time.Unix(to, 0)} }
	for _, tt := range []struct {
		name     string
		gap      Gap
		required []Gap
		passes   bool
	}{
		{"short pause", period(10, 13), nil, true},
		{"long pause", period(10, 14), nil, false},
		{"behind a backlog", period(10, 40), []Gap{period(9, 20), period(20, 37)}, true},
		{"longer than the backlog", period(10, 40), []Gap{period(0, 20), period(20, 36)}, false},
		{"backlog at another time", period(10, 14), []Gap{period(0, 9), period(15, 40)}, false},
		{"many slow commits", period(10, 18), []Gap{period(10, 12), period(12, 14), period(14, 16), period(16, 18)}, false},
	} {
		if err := Unhindered([]Gap{tt.gap}, tt.required); (err == nil) != tt.passes {
			t.Errorf("%s: Unhindered = %v, want it to pass: %t", tt.name, err, tt.passes)
		}
	}
}
