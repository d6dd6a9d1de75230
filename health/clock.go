package health

import "time"

const (
	// maxClockOffset is the largest tolerated offset between a standby's clock and the primary's. It is
	// shorter than the time that passes between writing a timestamped row on the primary and reading it on a
	// standby.
	maxClockOffset = 5 * time.Millisecond
	// maxClockUncertainty is the largest tolerated uncertainty (plus or minus) in the measured offset between
	// a standby's clock and the primary's.
	maxClockUncertainty = 25 * time.Millisecond
	// clockDrift is the assumed maximum drift between two clocks, as a fraction of elapsed time.
	clockDrift = 1.0 / 5000
)

// clockRange bounds the offset of a server's clock from the local monotonic clock, which counts from the
// creation of the Monitor. One sample is only as precise as its round trip, which can be long on a busy
// machine. The range is therefore the intersection of all samples, so the fastest round trips determine it.
type clockRange struct {
	low, high time.Duration
	at        time.Duration // local time of the last sample; 0 if there is none
}

// withSample returns c narrowed by one sample. The server's clock showed serverTime at some moment between
// the local times asked and answered.
func (c clockRange) withSample(serverTime, asked, answered time.Duration) clockRange {
	next := clockRange{low: serverTime - answered, high: serverTime - asked, at: answered}
	if c.at == 0 {
		return next
	}
	drift := time.Duration(float64(answered-c.at) * clockDrift)
	low, high := max(next.low, c.low-drift), min(next.high, c.high+drift)
	// Narrow the range only if the sample overlaps it. Otherwise one of the clocks was set, so start over
	// from this sample.
	if low <= high {
		next.low, next.high = low, high
	}
	return next
}

// mayDifferFrom reports whether this server's clock is too far from the primary's, or the offset is unknown
// or too uncertain.
func (c clockRange) mayDifferFrom(primary clockRange) bool {
	if c.at == 0 || primary.at == 0 {
		return true
	}
	low, high := c.low-primary.high, c.high-primary.low
	middle := (low + high) / 2
	return middle.Abs() > maxClockOffset || high-low > 2*maxClockUncertainty
}
