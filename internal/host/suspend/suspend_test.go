package suspend

import (
	"testing"
	"time"
)

func TestClockOfThisMachineIsAwake(t *testing.T) {
	c := NewClock()
	if before := c.Now(); c.SuspendedSince(before, time.Now()) || before.TotalSuspended < 0 {
		t.Errorf("it has slept since %+v", before)
	}
}

func TestWallClockJump(t *testing.T) {
	now := time.Now()
	for _, from := range []time.Time{{}, now, now.Add(-time.Hour), now.Add(time.Hour), now.Round(0).Add(-time.Hour)} {
		if got := wallClockJump(from, now); got != 0 {
			t.Errorf("wallClockJump(%v, %v) = %v, want 0", from, now, got)
		}
	}
}

// TestSleepIsSeenWhateverBecomesOfTheTimeOfDay checks that a suspend is detected even if the wall clock is
// corrected when the machine resumes.
func TestSleepIsSeenWhateverBecomesOfTheTimeOfDay(t *testing.T) {
	for _, set := range []time.Duration{-time.Hour, 0, time.Hour} {
		slept := 5 * time.Second
		c := Clock{
			WallClockJump:  func(_, _ time.Time) time.Duration { return slept + set },
			TotalSuspended: func() time.Duration { return slept },
		}
		if !c.SuspendedSince(Instant{time.Now(), 0}, time.Now()) {
			t.Errorf("a sleep of %v is not seen when the time of day is set by %v", slept, set)
		}
		if c.SuspendedSince(Instant{time.Now(), slept}, time.Now()) {
			t.Errorf("a sleep from before counts when the time of day is set by %v", set)
		}
	}
}
