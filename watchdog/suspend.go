package watchdog

import (
	"time"

	"golang.org/x/sys/unix"
)

// minSleep is the shortest sleep that counts. Clocks that are being adjusted differ by less in a lease.
const minSuspend = 10 * time.Millisecond

// sleepClock tells whether the machine has slept. Its monotonic clock, by which leases are counted,
// stands still meanwhile. Tests have other clocks.
type suspendClock struct {
	// ahead returns by how much more the time of day has advanced from t to now than the monotonic clock. It is
	// negative if the time of day was set back. It costs no system call.
	wallClockJump func(t, now time.Time) time.Duration
	// asleep returns for how long the machine has slept since it started.
	totalSuspended func() time.Duration
}

func newSuspendClock() suspendClock {
	return suspendClock{
		wallClockJump:  func(t, now time.Time) time.Duration { return now.Round(0).Sub(t.Round(0)) - now.Sub(t) },
		totalSuspended: totalSuspended,
	}
}

// asleep compares the clock that stands still in a sleep with the one that does not, at one moment: it reads
// them again when it has lost the processor in between.
func totalSuspended() time.Duration {
	read := func(clock int32) time.Duration {
		var t unix.Timespec
		if err := unix.ClockGettime(clock, &t); err != nil {
			panic("BUG: no kernel that runs Go lacks this clock: " + err.Error())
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

// instant is a reading of the clock, and for how long the machine had slept by then.
type instant struct {
	time.Time
	totalSuspended time.Duration
}

func (c suspendClock) now() instant {
	slept := c.totalSuspended() // before: a sleep between the two counts
	return instant{time.Now(), slept}
}

// sleptSince reports whether the machine has slept from then to now. The kernel is asked only when the time of
// day has jumped, for whatever reason: this is called for each statement.
func (c suspendClock) suspendedSince(i instant, now time.Time) bool {
	return c.wallClockJump(i.Time, now).Abs() >= minSuspend && c.totalSuspended()-i.totalSuspended >= minSuspend
}
