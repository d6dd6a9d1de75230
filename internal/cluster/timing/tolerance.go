package timing

import (
	"cmp"
	"time"
)

const (
	// DefaultTolerance is the default of failover.tolerance, and MaxTolerance its highest value.
	DefaultTolerance = 3 * time.Second
	MaxTolerance     = 10 * time.Second
	// DefaultDiskWait is the default of failover.disk_wait.
	DefaultDiskWait = 10 * time.Second
	// ReturnMargin is how long the members need after a silence for ARP, new connections, an election and a lease.
	ReturnMargin = 2 * time.Second
	// LongestStall is how long any tolerated silence can delay a response on an open connection. TCP retransmits after
	// about 0.2, 0.6, 1.4, 3, 6.2 and 12.6 s.
	LongestStall = 15 * time.Second
)

// WithTolerance returns t with another tolerance. With 0, it returns the timers for standbys.
func (t Timers) WithTolerance(tolerance time.Duration) Timers {
	t.set.Tolerance = tolerance
	return t
}

// GiveUp returns how long a member keeps its connections to the primary and its virtual IPs, counted from its last
// granted lease request. It is 0 without a tolerance. A longer lease takes precedence.
func (t Timers) GiveUp() time.Duration {
	if t.set.Tolerance == 0 {
		return 0
	}
	return t.set.Tolerance + ReturnMargin
}

// Tolerating returns the wait for a failure that a silence could explain. d is that wait without a tolerance.
func (t Timers) Tolerating(d time.Duration) time.Duration { return max(d, t.GiveUp()) }

// Aftermath returns how long connections may remain stalled after a silence of the given length, because TCP doubles
// the time between its retransmissions.
func (Timers) Aftermath(silence time.Duration) time.Duration { return silence + time.Second }

// NoMajority returns how long a member must have been without a lease before it says that it has no majority.
func (t Timers) NoMajority() time.Duration { return max(CutOffAfter, t.GiveUp()-t.Lease()) }

// SiteCut returns how long a member must fail to reach a primary at another site before it turns its clients away.
func (t Timers) SiteCut() time.Duration { return t.set.Tolerance + ReturnMargin + OutageAfter }

// DiskStall returns how long a write to the Raft log may hang before its member counts as broken. A disk_wait of 0
// concerns only the primary.
func (t Timers) DiskStall() time.Duration {
	return t.Tolerating(max(cmp.Or(t.set.DiskWait, DefaultDiskWait), OutageAfter))
}

// DiskHangs returns how long a write of the primary must hang before the primary is replaced, if DiskWait is not 0.
// A write also hangs while its host is paused.
func (t Timers) DiskHangs() time.Duration { return max(t.set.DiskWait, t.set.Tolerance) }

// FenceAfterOfPair is like FenceAfter, for a member that may take over from its partner (S12). The tolerance delays the
// takeover, which must still precede the demotion.
func (t Timers) FenceAfterOfPair() time.Duration {
	return t.Tolerating(t.set.FenceAfter + t.Tolerating(t.PartnerSilence()) - t.PartnerSilence())
}
