package partial

import (
	"slices"
	"testing"
	"time"
)

func at(seconds float64) time.Time {
	return time.Unix(0, 0).Add(time.Duration(seconds * float64(time.Second)))
}

func gap(from, to float64) Gap { return Gap{at(from), at(to)} }

func TestGaps(t *testing.T) {
	commits := []time.Time{at(0), at(1), at(2.5), at(14), at(15), at(40)}
	for until, want := range map[float64][]Gap{
		3:  nil,
		10: {gap(2.5, 10)},
		41: {gap(2.5, 14), gap(15, 40)},
		50: {gap(2.5, 14), gap(15, 40), gap(40, 50)},
	} {
		if got := Gaps(commits, at(until)); !slices.Equal(got, want) {
			t.Errorf("until %v: %v, want %v", until, got, want)
		}
	}
}

func TestResumed(t *testing.T) {
	plain := Demand{Within: ResumeWithin}
	for _, tt := range []struct {
		name           string
		demand         Demand
		gaps           []Gap
		steady, passes bool
	}{
		{"no outage", plain, nil, true, true},
		{"in time", plain, []Gap{gap(0, 19)}, true, true},
		{"too late", plain, []Gap{gap(0, 21)}, true, false},
		{"one commit does not end an outage", plain, []Gap{gap(0, 12), gap(12, 24)}, true, false},
		{"two outages", plain, []Gap{gap(0, 12), gap(20, 32)}, true, true},
		{"flapping", plain, []Gap{gap(0, 3), gap(10, 13), gap(20, 23)}, false, false},
		{"longer bound", Demand{Within: 50 * time.Second}, []Gap{gap(0, 40)}, true, true},
		{"no bound", Demand{}, []Gap{gap(0, 60)}, false, true},
	} {
		if err := Resumed(tt.demand, tt.gaps, tt.steady); (err == nil) != tt.passes {
			t.Errorf("%s: %v", tt.name, err)
		}
	}
}

func TestReported(t *testing.T) {
	run := func(member string, began float64, exit int, majority bool) Status {
		return Status{Member: member, Began: at(began), Ended: at(began + 0.1), Exit: exit, Majority: majority}
	}
	for _, tt := range []struct {
		name   string
		runs   []Status
		passes bool
	}{
		{"all report it", []Status{run("h1", 11, 1, true), run("h2", 11, 2, false)}, true},
		{"one member does not", []Status{run("h1", 11, 1, true), run("h2", 11, 0, true)}, false},
		{"only at first", []Status{run("h1", 11, 1, true), run("h1", 20, 0, true)}, false},
		{"status hangs", []Status{run("h1", 11, -1, true)}, false},
		{"without a majority", []Status{run("h1", 11, 0, false)}, true},
		{"before ten seconds", []Status{run("h1", 9, 0, true)}, true},
		{"while the writer reconnects", []Status{run("h1", 29, 0, true)}, true},
		{"status was never run", nil, false},
	} {
		if err := Reported([]Gap{gap(0, 30)}, tt.runs); (err == nil) != tt.passes {
			t.Errorf("%s: %v", tt.name, err)
		}
	}
}

func TestRecorded(t *testing.T) {
	entry := func(from, to float64) Entry { return Entry{At: at(to), NoWrites: to - from} }
	outage := []Gap{gap(100, 120)}
	for _, tt := range []struct {
		name    string
		gaps    []Gap
		history []Entry
		passes  bool
	}{
		{"exact", outage, []Entry{entry(10, 50), entry(100, 120)}, true},
		{"within a fifth", outage, []Entry{entry(103, 120)}, true},
		{"missing", outage, nil, false},
		{"only an earlier outage", outage, []Entry{entry(10, 30)}, false},
		{"only the failover", outage, []Entry{entry(106, 120)}, false},
		{"too long", outage, []Entry{entry(95, 120)}, false},
		{"listed twice", outage, []Entry{entry(100, 120), entry(100, 120)}, false},
		{"in two entries", outage, []Entry{entry(100, 110), entry(111, 120)}, true},
		{"one entry for two gaps", []Gap{gap(100, 120), gap(121, 135)}, []Entry{entry(100, 135)}, true},
		{"second gap missing", []Gap{gap(100, 120), gap(121, 135)}, []Entry{entry(100, 120)}, false},
		{"short gap", []Gap{gap(100, 109)}, nil, true},
	} {
		if err := Recorded(tt.gaps, tt.history); (err == nil) != tt.passes {
			t.Errorf("%s: %v", tt.name, err)
		}
	}
}
