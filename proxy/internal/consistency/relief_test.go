package consistency

import (
	"testing"
	"time"
)

func TestRelief(t *testing.T) {
	const ms = time.Millisecond
	var r Relief
	for _, step := range []struct {
		situation    string
		round        uint64
		delay, batch time.Duration
		moves        bool
	}{
		{"a short delay", 1, 5 * ms, ms, false},
		{"standbys that are as busy", 2, 50 * ms, 60 * ms, false},
		{"a session's first read", 3, 50 * ms, 0, false},
		{"a busy primary", 3, 50 * ms, ms, true},
		{"another read of that round", 3, 50 * ms, ms, false},
		{"the next round", 4, 50 * ms, ms, true},
	} {
		r.Note(step.round, step.delay, step.batch)
		if first, second := r.Take(), r.Take(); first != step.moves || second {
			t.Errorf("after %s, two calls of Take return %t and %t, want %t and false", step.situation, first, second, step.moves)
		}
	}
}
