package health

import "time"

const (
	// maxClockOff is how far a standby's clock may be from the primary's. A row that says when it
	// was written takes longer to be read elsewhere.
	maxClockOffset = 5 * time.Millisecond
	// maxClockDoubt is how inexact the measurement may be, half of its range.
	maxClockUncertainty = 25 * time.Millisecond
	// clockDrift is by how much of the time that has passed two clocks may have moved apart.
	clockDrift = 1.0 / 5000
)

// clockRange is how far a server's clock is ahead of ours, which began to run when the Monitor was made
// and is never set. One answer is only as exact as it was quick, and on a busy machine it takes much longer
// than the network does. So the ranges of all answers are put together: the quickest one counts.
type clockRange struct {
	low, high time.Duration
	at        time.Duration // of the last answer; 0: there was none
}

// with adds an answer: what the server's clock said between two moments of ours.
func (c clockRange) withSample(serverTime, asked, answered time.Duration) clockRange {
	next := clockRange{low: serverTime - answered, high: serverTime - asked, at: answered}
	if c.at == 0 {
		return next
	}
	drift := time.Duration(float64(answered-c.at) * clockDrift)
	low, high := max(next.low, c.low-drift), min(next.high, c.high+drift)
	if low <= high { // else one of the clocks was set
		next.low, next.high = low, high
	}
	return next
}

// off reports that the two clocks are not known to be alike.
func (c clockRange) mayDifferFrom(primary clockRange) bool {
	if c.at == 0 || primary.at == 0 {
		return true
	}
	low, high := c.low-primary.high, c.high-primary.low
	middle := (low + high) / 2
	return middle.Abs() > maxClockOffset || high-low > 2*maxClockUncertainty
}
