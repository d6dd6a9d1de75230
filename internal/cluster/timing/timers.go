// Package timing owns the durations that depend on each other: those of elections and leases (timers.go), those
// after which a member counts as absent (absence.go), those that make evidence against a server (evidence.go), and
// those for which a silence is tolerated (tolerance.go).
// A timeout that relates to no other duration stays with the code that uses it.
//
// Timers.Check checks the relations that a configuration can break. TestRelations lists those that hold for every
// valid configuration. S1 to S12 are the rules in docs/dev/safety.md.
package timing

import (
	"cmp"
	"time"
)

// These are the defaults of watchdog.heartbeat and watchdog.lease.
const (
	DefaultHeartbeat = 200 * time.Millisecond
	DefaultLease     = time.Second
)

// Settings holds the configuration keys from which the durations follow. A component may omit the keys of durations
// that it does not use.
type Settings struct {
	Heartbeat     time.Duration // watchdog.heartbeat; 0 means the default
	LeaderLease   time.Duration // watchdog.leader_lease; 0 means Heartbeat
	Lease         time.Duration // watchdog.lease; 0 means the default
	ProbeInterval time.Duration // health.interval
	ProbeTimeout  time.Duration // health.timeout
	HungAfter     time.Duration // failover.hung_after
	DiskWait      time.Duration // failover.disk_wait
	FenceAfter    time.Duration // failover.fence_after
	Tolerance     time.Duration // failover.tolerance, as the cluster state has recorded it
}

// Timers names the durations that follow from one configuration. The zero value has the default heartbeat and lease.
type Timers struct{ set Settings }

// New returns the timers for the given keys.
func New(s Settings) Timers { return Timers{s} }

// Heartbeat returns Raft's heartbeat and election timeout.
func (t Timers) Heartbeat() time.Duration { return cmp.Or(t.set.Heartbeat, DefaultHeartbeat) }

// LeaderLease returns how long a leader may be without contact with a majority before it steps down.
func (t Timers) LeaderLease() time.Duration { return cmp.Or(t.set.LeaderLease, t.Heartbeat()) }

// LeaderWrite returns how long the leader's own disk may hold up a failover, or the first leases after an election,
// before the leader exits. At other times, DiskStall applies.
func (Timers) LeaderWrite() time.Duration { return 2 * time.Second }

// Election returns the longest time from the loss of a leader to the first round of votes.
func (t Timers) Election() time.Duration { return 3 * t.Heartbeat() }

// ElectionWait returns how long an operator's command waits for a leader. It covers several rounds of votes, as far
// as CommandTimeout allows.
func (t Timers) ElectionWait() time.Duration {
	return min(max(10*t.Heartbeat(), 2*time.Second), CommandTimeout-2*time.Second)
}

// CatchUpWait returns how long an operator's command waits for the members' first reports to a new leader, or for the
// cluster state to catch up.
func (Timers) CatchUpWait() time.Duration { return 2 * MaxReportInterval }

// LeaderSearch returns how long a member repeats a command that no leader has received.
func (t Timers) LeaderSearch() time.Duration { return t.ElectionWait() + time.Second }

// CommandTimeout is how long an operator's command waits for one change of the cluster. It is fixed, because the
// released command-line clients give up after 30 s.
const CommandTimeout = 10 * time.Second

// HandoverWait limits each wait of a member that stops in order: for its virtual IPs to move, for the transfer of the
// leadership, and for handing back its vote. It is fixed, because systemd limits the whole stop.
const HandoverWait = 3 * time.Second

// Lease returns the length of the leases that this member grants as the leader (S1).
func (t Timers) Lease() time.Duration { return cmp.Or(t.set.Lease, DefaultLease) }

// ReportInterval returns the time between two lease requests of a member, each of which carries its report.
func (t Timers) ReportInterval() time.Duration { return min(t.Lease()/4, MaxReportInterval) }

// UnderLeader returns the timers of a member whose leader grants leases of the given length, or of an unknown length
// if it is 0. The shorter lease applies.
func (t Timers) UnderLeader(lease time.Duration) Timers {
	t.set.Lease = min(t.Lease(), cmp.Or(lease, t.Lease()))
	return t
}

// Call returns the timeout of a lease request and of the leader's calls to other members. It leaves time for a second
// attempt before a lease expires.
func (t Timers) Call() time.Duration { return t.Lease() / 2 }

// NestedCall returns the timeout of the calls that a member makes in order to respond to a Call.
func (t Timers) NestedCall() time.Duration { return t.Lease() / 3 }

// Confirmation returns how long the leader's confirmation of an irreversible step is valid, counted from the
// request (S3).
func (t Timers) Confirmation() time.Duration { return t.Lease() }

// MaxRoundTrip returns the longest round trip between members that the timers allow. Renewing a lease takes several
// round trips, and a leader steps down if one takes about its leader lease.
func (t Timers) MaxRoundTrip() time.Duration { return min(t.Lease()/10, t.LeaderLease()/2) }

// ForRoundTrip returns timers that are at least as long as t, and suit members with the given round trip.
func (t Timers) ForRoundTrip(d time.Duration) Timers {
	t.set.LeaderLease = 0
	t.set.Heartbeat = max(t.Heartbeat(), 4*d) // A new connection needs three round trips.
	t.set.Lease = max(t.Lease(), leaseHeartbeats*t.Heartbeat())
	return t
}

// leaseHeartbeats is the number of heartbeats in a lease that outlasts an ordinary election.
const leaseHeartbeats = 5

// FenceAfter returns how long a member may be without a lease before its agent demotes the primary (S7).
func (t Timers) FenceAfter() time.Duration { return t.Tolerating(t.set.FenceAfter) }
