// Package suspend detects that the machine was suspended, which invalidates every lease.
package suspend

import (
	"time"

	"golang.org/x/sys/unix"
)

// minSuspend is the shortest suspend of the machine that is detected. Gradual adjustments of the wall clock
// add up to less than this within one lease period.
const minSuspend = 10 * time.Millisecond

// Clock detects that the machine was suspended. Leases are measured with the monotonic clock, which
// stops during a suspend, so a lease would otherwise outlast its real end. Tests replace both functions.
type Clock struct {
	// WallClockJump returns how much further the wall clock has advanced between t and now than the monotonic
	// clock. The result is negative if the wall clock was set back. It makes no system call.
	WallClockJump func(t, now time.Time) time.Duration
	// TotalSuspended returns the total time that the machine has been suspended since it booted.
	TotalSuspended func() time.Duration
}

// NewClock returns the Clock of this machine.
func NewClock() Clock {
	return Clock{WallClockJump: wallClockJump, TotalSuspended: totalSuspended}
}

// wallClockJump runs several times for each statement, so it avoids the overflow checks of Sub for wall clock times.
func wallClockJump(t, now time.Time) time.Duration {
	if t.IsZero() { // UnixNano cannot represent that time
		return 0
	}
	return time.Duration(now.UnixNano()-t.UnixNano()) - now.Sub(t)
}

// totalSuspended returns the difference between CLOCK_BOOTTIME, which runs during a suspend, and
// CLOCK_MONOTONIC, which does not. It reads the clocks again if the thread was descheduled between the
// readings.
func totalSuspended() time.Duration {
	read := func(clock int32) time.Duration {
		var t unix.Timespec
		if err := unix.ClockGettime(clock, &t); err != nil {
			panic("BUG: cannot read a clock that every supported kernel has: " + err.Error())
		}
		return time.Duration(t.Nano())
	}
	for {
		before, all := read(unix.CLOCK_MONOTONIC), read(unix.CLOCK_BOOTTIME)
		if read(unix.CLOCK_MONOTONIC)-before < minSuspend/10 {
			return all - before
		}
	}
}

// Instant is a clock reading together with the machine's total suspend time at that moment.
type Instant struct {
	time.Time
	TotalSuspended time.Duration
}

// Now returns the current Instant.
func (c Clock) Now() Instant {
	// Read the suspend time first, so that a suspend between the two readings is detected later.
	slept := c.TotalSuspended()
	return Instant{time.Now(), slept}
}

// SuspendedSince reports whether the machine was suspended between i and now. It runs for every statement, so
// it makes system calls only if the wall clock has jumped.
func (c Clock) SuspendedSince(i Instant, now time.Time) bool {
	return c.WallClockJump(i.Time, now).Abs() >= minSuspend && c.TotalSuspended()-i.TotalSuspended >= minSuspend
}
