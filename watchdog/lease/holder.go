package lease

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Holder is a member's side: what it may do until when, by its own clock. The zero
// value may nothing. Grants only ever extend it, the applied State only ever takes
// from it; each returns the Holder that follows and leaves h as it was.
type Holder struct {
	term         uint64    // highest that a lease was taken of
	end          time.Time // end of the lease, whether or not there is a primary
	primary      string
	timeline     uint32
	diskTerm     uint64
	primaryUntil time.Time // end of the right to hand bytes to primary
}

// Accept takes a grant. asked is when this member sent the request that it answers,
// applied the State that this member has applied, which must not be older than the
// grant. The primary is taken only when applied has that very primary, on that
// timeline, without a barrier. A grant of a leader older than one already heard is
// ignored.
func (h Holder) Accept(g Grant, requestedAt time.Time, applied *cluster.State) Holder {
	h = h.Apply(applied)
	if g.Term < h.term {
		return h
	}
	h.term = g.Term
	if applied.Epoch < g.Epoch {
		return h // what it names as this member's, an address above all, may be long another's
	}
	end := requestedAt.Add(shrunk(g.Length))
	h.end = later(h.end, end)
	if g.Primary == "" || !hasPrimary(applied, g.Primary, g.Timeline, g.Holding) {
		return h
	}
	h.primary, h.timeline, h.diskTerm, h.primaryUntil = g.Primary, g.Timeline, g.Holding, later(h.primaryUntil, end)
	return h
}

// Apply takes the primary away when the State that the member applied next does not
// have it, or not on that timeline, or a barrier has begun.
func (h Holder) Apply(applied *cluster.State) Holder {
	if h.primary != "" && !hasPrimary(applied, h.primary, h.timeline, h.diskTerm) {
		h.primary, h.timeline, h.diskTerm, h.primaryUntil = "", 0, 0, time.Time{}
	}
	return h
}

// Expire takes all away that was granted so far, but the term that was heard: time has passed that no
// clock of this member shows.
func (h Holder) Expire() Holder { return Holder{term: h.term} }

// Until returns when the right to hand bytes to that backend, as the primary on that
// timeline, ends: they may be handed over while a fresh reading of the clock is
// before it. The zero time: there is none.
func (h Holder) Until(backend string, timeline uint32) time.Time {
	if backend == "" || backend != h.primary || timeline != h.timeline {
		return time.Time{}
	}
	return h.primaryUntil
}

// End returns when the lease itself ends, that is the right to hold virtual
// addresses. The zero time: there was none.
func (h Holder) End() time.Time { return h.end }

// Primary returns the backend that the lease names and its timeline; "" none.
func (h Holder) Primary() (backend string, timeline uint32) { return h.primary, h.timeline }

// names reports whether a State has that primary. The timeline of a server on two hosts is the same after it has moved away and back.
func hasPrimary(s *cluster.State, primary string, timeline uint32, diskTerm uint64) bool {
	return s.Primary == primary && s.Timeline == timeline && s.Holding() == diskTerm && !s.Operation.BarrierBegun()
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
