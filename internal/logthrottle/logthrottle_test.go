package logthrottle

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var throttle Throttle
		for i, step := range []struct {
			after   time.Duration
			message string // "-" means a call of Reset
			want    int
		}{
			{0, "a", 1},
			{30 * time.Second, "a", 0},
			{31 * time.Second, "a", 2},
			{time.Second, "a", 0},
			{0, "b", 1},
			{0, "b", 0},
			{0, "-", 0},
			{0, "b", 1},
		} {
			time.Sleep(step.after)
			if step.message == "-" {
				throttle.Reset()
			} else if got := throttle.Count(step.message); got != step.want {
				t.Errorf("step %d: %d, want %d", i, got, step.want)
			}
		}
	})
}
