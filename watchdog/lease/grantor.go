package lease

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// ErrRound is returned by Grant if a majority confirmed the leader so long ago that too little of the lease
// would remain.
var ErrRound = errors.New("too much time has passed since a majority confirmed the leader")

// Grantor grants leases during one leadership. Its records are never persisted: a new leader instead waits
// for the longest lease that an earlier leader may have granted.
type Grantor struct {
	length time.Duration
	term   uint64
	began  time.Time
	// inherited is the length of the longest lease that an earlier leader may have granted.
	inherited time.Duration
	// lastBarrier is the ID of the latest failover or switchover that was passed to BarrierPassed. It keeps
	// Grant from naming the old primary again if Grant is called with an outdated cluster state.
	lastBarrier uint64
	// granted holds the last lease that named a primary for each member, including members that were removed
	// since.
	granted map[string]grantedLease
}

// grantedLease records the most recent lease that allowed a given member to use a primary.
type grantedLease struct {
	primary string
	end     time.Time // expiry on the leader's clock, with the allowance for drift
	// otherPrimaryEnd is the expiry of an earlier lease on a different primary. The member may still hold
	// that lease, because the newer grant may have been lost.
	otherPrimaryEnd time.Time
	// epoch guards against stale acknowledgments. Operations with an ID up to this value had ended before the
	// lease was granted, so acknowledging one of them does not give up this lease.
	epoch uint64
	// acknowledged is the ID of the failover or switchover for which the member has given up this lease and
	// closed its connections to the primary. It is 0 if the member has not done so.
	acknowledged uint64
}

// NewGrantor returns a Grantor for the leadership in the given term. length is the configured lease length,
// and began is when this process learned that it is the leader.
func NewGrantor(length time.Duration, term uint64, began time.Time) *Grantor {
	return &Grantor{length: length, inherited: length, term: term, began: began, granted: map[string]grantedLease{}}
}

// Inherit tells g the lease length that earlier leaders have recorded.
func (g *Grantor) Inherit(length time.Duration) { g.inherited = max(g.inherited, length) }

// Longest returns the length of the longest lease that a member may hold from now on. The leader must record it
// for its successor.
func (g *Grantor) Longest(now time.Time) time.Duration {
	if now.Sub(g.began) < Stretched(g.inherited) {
		return g.inherited
	}
	return g.length
}

// Grant grants a lease to a member. s is the cluster state that the leader has applied. sent is when the
// leader asked the majority to confirm its leadership for this request, and now is a time after that
// confirmation. The lease ends at most one lease length after sent. Grant returns ErrRound if less than a
// quarter of that time remains, which is the longest interval between requests.
//
// A lease that names the primary is recorded, so that BarrierPassed can wait for it. No lease names the
// primary while another member may still hold a lease on a different server. That can happen after a
// promotion outside of pgproxy, because nothing waited for the old leases to end.
func (g *Grantor) Grant(member string, s *cluster.State, sent, now time.Time) (Grant, error) {
	left := g.length - now.Sub(sent)
	if left < g.length/4 || left > g.length {
		return Grant{}, fmt.Errorf("grant a lease to %s: the leadership check began %v ago: %w", member, now.Sub(sent), ErrRound)
	}
	grant := Grant{Term: g.term, Epoch: s.Epoch, Length: left}
	if !g.mayNamePrimary(s) {
		return grant, nil
	}
	for name, e := range g.granted {
		if !now.Before(e.end) {
			delete(g.granted, name)
		} else if name != member && (e.primary != s.Primary && e.acknowledged == 0 || now.Before(e.otherPrimaryEnd)) {
			return grant, nil
		}
	}
	grant.Primary, grant.Timeline, grant.Holding = s.Primary, s.Timeline, s.Holding()
	// The member counts from the time of its request, which is before now, so its lease ends before the
	// recorded end. An earlier lease may end later than the new one, so keep the later end.
	old := g.granted[member]
	next := grantedLease{primary: s.Primary, end: later(now.Add(Stretched(left)), old.end), otherPrimaryEnd: old.otherPrimaryEnd, epoch: s.Epoch}
	if old.primary != s.Primary && old.acknowledged == 0 {
		next.otherPrimaryEnd = later(old.otherPrimaryEnd, old.end)
	}
	// An operation that still allows leases on the primary is a switchover that is draining sessions. The
	// member will acknowledge it later, and that acknowledgment must count for this lease.
	if s.Operation != nil {
		next.epoch = s.Operation.ID - 1
	}
	g.granted[member] = next
	return grant, nil
}

// mayNamePrimary reports whether a lease may name the primary of s. It may not once a failover or switchover
// has begun to revoke the leases on that primary (the barrier, S2). That also applies if s is an outdated
// state from before the last barrier.
func (g *Grantor) mayNamePrimary(s *cluster.State) bool {
	if s.Primary == "" || s.Operation.BarrierBegun() {
		return false
	}
	if g.lastBarrier == 0 {
		return true
	}
	return s.Epoch > g.lastBarrier && (s.Operation == nil || s.Operation.ID > g.lastBarrier)
}

// Acknowledge records that the member has closed its connections to the old primary for the operation with
// the given ID. The acknowledgment is valid until the member's next lease that names a primary. An ID of 0,
// or of an operation that ended before the member's lease was granted, is ignored.
func (g *Grantor) Acknowledge(member string, operation uint64) {
	if e, ok := g.granted[member]; ok && operation > max(e.acknowledged, e.epoch) {
		e.acknowledged = operation
		g.granted[member] = e
	}
}

// BarrierPassed reports whether no member can still use the primary that op replaces. Two conditions must
// hold. This leadership must be older than 1.01 times the longest lease of earlier leaders, so that it has
// expired. Every lease that it granted on a primary must have been given up or have expired. Otherwise wait
// is the remaining time, which an acknowledgment may shorten. After this call, Grant no longer names the old
// primary.
//
// op must come from a state that the leader has applied, and op.BarrierBegun must be true.
func (g *Grantor) BarrierPassed(op *cluster.Operation, now time.Time) (done bool, wait time.Duration) {
	if !op.BarrierBegun() {
		return false, Stretched(g.length)
	}
	g.lastBarrier = max(g.lastBarrier, op.ID)
	wait = g.began.Add(Stretched(g.inherited)).Sub(now)
	for _, e := range g.granted {
		if e.acknowledged != op.ID {
			wait = max(wait, e.end.Sub(now))
		}
	}
	return wait <= 0, max(wait, 0)
}

// Missing returns the members that still hold a lease on a primary and have not given it up for op. It is
// meant for log messages.
func (g *Grantor) Missing(op *cluster.Operation, now time.Time) []string {
	var names []string
	for name, e := range g.granted {
		if op != nil && e.acknowledged != op.ID && now.Before(e.end) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}
