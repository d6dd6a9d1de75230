package timing

import (
	"fmt"
	"time"
)

// MaxLease is the highest value of watchdog.lease.
const MaxLease = time.Minute

// Range holds a key of the watchdog section with its value and the limits of that value.
type Range struct {
	Key             string
	Value, Min, Max time.Duration
}

// Holds reports whether the value is within the limits.
func (r Range) Holds() bool { return r.Min <= r.Value && r.Value <= r.Max }

// Ranges returns the limits that the keys of a watchdog section must respect. With shorter timers, scheduling delays
// would look like failures. With longer ones, a failover would be too slow to be useful.
func (t Timers) Ranges() []Range {
	all := []Range{{"heartbeat", t.set.Heartbeat, 50 * time.Millisecond, 10 * time.Second}}
	if t.set.LeaderLease != 0 {
		all = append(all, Range{"leader_lease", t.set.LeaderLease, 20 * time.Millisecond, t.set.Heartbeat})
	}
	return append(all, Range{"lease", t.set.Lease, 200 * time.Millisecond, MaxLease})
}

// Check returns an error if the loss of the leader would disturb a healthy primary. Such timers break no safety rule,
// and released versions accept them, so callers only warn.
func (t Timers) Check() error {
	var harm string
	switch left := t.Lease() - t.ReportInterval(); {
	case left+t.FenceAfter() <= t.Election():
		harm = fmt.Sprintf("watchdog.lease (%v) and failover.fence_after (%v) can both run out, which interrupts the sessions on the primary and lets its agent demote it", t.Lease(), t.FenceAfter())
	case left <= t.Heartbeat():
		harm = fmt.Sprintf("watchdog.lease (%v) runs out, which interrupts the sessions on the primary", t.Lease())
	default:
		return nil
	}
	return fmt.Errorf("an election takes %v to %v, in which %s; set watchdog.lease to at least %v",
		t.Heartbeat(), t.Election(), harm, leaseHeartbeats*t.Heartbeat())
}
