package patroni

import (
	"fmt"
	"time"
)

// timers holds the settings of Patroni that determine how long the leader key lasts. The zero value means
// that they are unknown.
type timers struct {
	TTL          time.Duration `json:"ttl"`
	LoopWait     time.Duration `json:"loop_wait"`
	RetryTimeout time.Duration `json:"retry_timeout"`
}

// slack returns how long the leader key lasts at least, after its holder has claimed to have it. A leader
// renews the key every loop_wait, and gives up the claim after it has failed for retry_timeout.
func (t timers) slack() time.Duration { return t.TTL - t.LoopWait - t.RetryTimeout }

// failoverTime returns how long Patroni may need to promote a standby after its leader is lost.
func (t timers) failoverTime() time.Duration { return t.TTL + t.LoopWait }

// lease returns the length of a lease. It is 0 if the timers are unknown or leave too little time.
func (t timers) lease() time.Duration {
	if t.slack() < 2*minLease {
		return 0
	}
	return max(t.slack()-margin, t.slack()/2)
}

// String returns the timers in the syntax of failover.patroni.timers.
func (t timers) String() string {
	return fmt.Sprintf("{ttl: %v, loop_wait: %v, retry_timeout: %v}", t.TTL, t.LoopWait, t.RetryTimeout)
}

// adjusted returns the timers that Patroni 3.2 and later apply if their configuration has t. They enforce minimum
// values and the rule loop_wait + 2 * retry_timeout <= ttl, but GET /config still returns t.
func (t timers) adjusted() timers {
	t.TTL = max(t.TTL, 20*time.Second)
	if t.RetryTimeout = max(t.RetryTimeout, 3*time.Second); 2*t.RetryTimeout >= t.TTL {
		t.LoopWait, t.RetryTimeout = time.Second, ((t.TTL - time.Second) / 2).Truncate(time.Second)
	}
	t.LoopWait = min(max(t.LoopWait, time.Second), t.TTL-2*t.RetryTimeout)
	return t
}

// adjustsTimers reports whether the member runs Patroni 3.2 or later.
func (s status) adjustsTimers() bool {
	var major, minor int
	_, _ = fmt.Sscanf(s.Patroni.Version, "%d.%d", &major, &minor) // an unknown version counts as an old one
	return major > 3 || major == 3 && minor >= 2
}

// applied returns the timers that Patroni's leader applies if its configuration has t.
func (k *knowledge) applied(t timers) timers {
	if k.Adjusts && t != (timers{}) {
		return t.adjusted()
	}
	return t
}

// currentTimers returns the timers that Patroni's leader applies. Until Patroni has provided them, it uses
// failover.patroni.timers, but only if it is known which Patroni cluster to follow.
func (k *knowledge) currentTimers() timers {
	if k.Timers == (timers{}) && k.Scope != "" {
		return k.applied(k.configured)
	}
	return k.applied(k.Timers)
}

// setTimers records the timers in Patroni's configuration.
func (k *knowledge) setTimers(t timers, now time.Time) {
	old, next := k.applied(k.Timers), k.applied(t)
	if next != old && next.TTL >= old.TTL && old.lease() > 0 && !now.Before(k.earlierUntil) {
		k.earlier, k.earlierUntil = old, now.Add(old.TTL)
	}
	k.Timers = t
}

// timersAt returns the timers that apply to a request that was sent at the given time.
func (k *knowledge) timersAt(sent time.Time) timers {
	t := k.currentTimers()
	if sent.Before(k.earlierUntil) && k.earlier.TTL <= t.TTL && k.earlier.lease() <= t.lease() {
		return k.earlier
	}
	return t
}
