package lease

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Holder is a member's lease, with times on that member's clock. The zero value holds no lease. A grant can
// only extend the lease, and applying a state can only restrict it. Methods return an updated Holder and do
// not modify the receiver.
type Holder struct {
	term         uint64    // highest Raft term seen in a grant
	end          time.Time // end of the lease, whether or not it names a primary
	primary      string
	timeline     uint32
	diskTerm     uint64
	primaryUntil time.Time // end of the permission to send to primary
	// kept and primaryKept are when the member gives up its virtual IPs and its connections to primary, unless the
	// lease lasts longer. They are zero without a tolerance.
	kept, primaryKept time.Time
	tenure            uint64
}

// Accept returns h extended by a grant. requestedAt is when this member sent the request, and applied is the
// latest cluster state that it has applied.
//
// The grant is ignored if its Raft term is lower than one seen before, or if it is based on a newer state
// than applied. It permits sending to the primary only if applied has the same primary, timeline and DRBD
// term, and no failover or switchover has begun to revoke the leases.
func (h Holder) Accept(g Grant, requestedAt time.Time, applied *cluster.State) Holder {
	h = h.Apply(applied)
	if g.Term < h.term {
		return h
	}
	h.term = g.Term
	if applied.Epoch < g.Epoch {
		// Do not extend the lease while this member's cluster state is behind the leader's. A virtual IP that
		// the stale state assigns to this member may have moved long ago.
		return h
	}
	end := requestedAt.Add(shrunk(g.Length))
	h.end, h.kept = later(h.end, end), time.Time{}
	if d := applied.Timers().GiveUp(); d > 0 {
		h.kept = requestedAt.Add(shrunk(d))
	}
	if g.Primary == "" || !hasPrimary(applied, g.Primary, g.Timeline, g.Holding) {
		return h
	}
	h.primary, h.timeline, h.diskTerm, h.primaryUntil = g.Primary, g.Timeline, g.Holding, later(h.primaryUntil, end)
	h.primaryKept = h.kept
	return h
}

// Apply returns h updated for a newly applied cluster state. It revokes the lease on the primary if the
// primary, its timeline or its DRBD term has changed. It also does so if a failover or switchover has reached
// the barrier, the phase in which members must stop using the primary.
func (h Holder) Apply(applied *cluster.State) Holder {
	if h.primary != "" && !hasPrimary(applied, h.primary, h.timeline, h.diskTerm) {
		return h.Revoke()
	}
	return h
}

// Revoke returns h without its lease on the primary, and with a new Tenure. Use it if the member may have missed a
// cluster state, because that state may have been a barrier.
func (h Holder) Revoke() Holder {
	return Holder{term: h.term, end: h.end, kept: h.kept, tenure: h.tenure + 1}
}

// Tenure returns a number that stays the same only while one primary stays in office. It shows a failover that was
// given up, although the cluster state has the same primary before and after it.
func (h Holder) Tenure() uint64 { return h.tenure }

// Kept returns until when the member may keep its virtual IPs without a lease, and until when its connections to the
// primary may wait for one. Neither time permits any traffic with the primary.
func (h Holder) Kept() (addresses, connections time.Time) { return h.kept, h.primaryKept }

// Expire returns a Holder that has no lease but still remembers the highest Raft term. Use it if time has
// passed that the monotonic clock did not count, as when the machine was suspended.
func (h Holder) Expire() Holder { return Holder{term: h.term, tenure: h.tenure + 1} }

// Until returns the time until which this member may send to the backend as the primary on the given
// timeline. It returns the zero time if the lease does not name that backend and timeline.
func (h Holder) Until(backend string, timeline uint32) time.Time {
	if backend == "" || backend != h.primary || timeline != h.timeline {
		return time.Time{}
	}
	return h.primaryUntil
}

// End returns when the lease ends, and with it the permission to hold virtual IPs. It returns the zero time
// if there is no lease.
func (h Holder) End() time.Time { return h.end }

// Primary returns the backend and timeline that the lease names. The backend is "" if it names none.
func (h Holder) Primary() (backend string, timeline uint32) { return h.primary, h.timeline }

// hasPrimary reports whether s has the given primary and no failover or switchover has begun to revoke the
// leases on it. It also compares the DRBD term, because the timeline stays the same when a DRBD disk moves to
// the other host and back.
func hasPrimary(s *cluster.State, primary string, timeline uint32, diskTerm uint64) bool {
	return s.Primary == primary && s.Timeline == timeline && s.Holding() == diskTerm && !s.Operation.BarrierBegun()
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
