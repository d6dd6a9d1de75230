package datadir

import (
	"testing"
	"time"
)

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
