package datadir

import (
	"testing"
	"time"
)

func TestParseProcessState(t *testing.T) {
	for stat, want := range map[string]ProcessState{
		"7 (postgres) S 1 7 7 0 -1 4194560 10 0 0 0 12 34 0 0 20": {'S', 460 * time.Millisecond},
		"7 (a ) R 1) T 1 7 7 0 -1 4194560 10 0 0 0 1 2 0 0 20":    {'T', 30 * time.Millisecond},
		"":           {},
		"7 (x) S 1 ": {},
	} {
		if got := parseProcessState(stat); got != want {
			t.Errorf("%q: %+v, want %+v", stat, got, want)
		}
	}
}

// TestActivity checks that a process counts as idle from the first observation that finds it idle until one
// finds that it has run.
func TestActivity(t *testing.T) {
	begin := time.Now()
	a := Activity{}
	for i, step := range []struct {
		state ProcessState
		idle  bool
		since int // index of the observation since which the process is idle; -1 if it is not idle
	}{
		{ProcessState{'S', 2}, false, -1},
		{ProcessState{'S', 2}, true, 1},
		{ProcessState{'S', 2}, true, 1},
		{ProcessState{'S', 3}, true, 3}, // the process has used CPU time in between
		{ProcessState{'T', 3}, true, 3},
		{ProcessState{'R', 3}, false, -1},
		{ProcessState{'T', 3}, true, 6},
	} {
		a = a.Observe(begin.Add(time.Duration(i)*time.Second), step.state, step.idle)
		want := time.Time{}
		if step.since >= 0 {
			want = begin.Add(time.Duration(step.since) * time.Second)
		}
		if !a.Idle.Equal(want) {
			t.Errorf("look %d: idle since %v, want %v", i, a.Idle.Sub(begin), want.Sub(begin))
		}
	}
}
