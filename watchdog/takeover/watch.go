package takeover

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// Contact is the result of one attempt to reach the partner.
type Contact struct {
	Began, Ended time.Time
	Responds     bool
	// Listens is true if the partner's host has accepted a connection for a process that does not respond.
	Listens bool
	// ProcessEnded is true if the partner's host has shown that its pgproxy is not running.
	ProcessEnded bool
	// Late is true if the attempt has outlasted its timeout, so that this process may have missed a response.
	Late  bool
	Empty bool // the partner has lost its data_dir, and with it its vote
	Health
}

// Health is a member's description of itself for its partner.
type Health struct {
	DiskFailed   bool `json:"disk_failed,omitempty"` // the member cannot store the Raft log
	PrimaryWorks bool `json:"primary_works,omitempty"`
}

// Action is the step that one of two members takes by itself.
type Action uint8

// These are the values of Action.
const (
	None        Action = iota
	Continue           // take over
	ReachDevice        // ask the fence device for the power status, and call Watch.Reached when it has responded
	FenceFirst         // switch the other host off, and take over if that is confirmed
)

// Timers holds the periods after which a member acts by itself.
type Timers struct {
	Wait  time.Duration `json:"wait"`  // how long a failure of the partner must last
	Delay time.Duration `json:"delay"` // time between two places in the fencing order
	// Silence replaces a shorter Wait if the partner may merely be silent. It is 0 without a tolerance.
	Silence time.Duration `json:"silence,omitempty"`
}

// Agreed returns the longer of each period. The fencing order holds only if both members use the same periods.
func (t Timers) Agreed(partner Timers) Timers {
	return Timers{Wait: max(t.Wait, partner.Wait), Delay: max(t.Delay, partner.Delay), Silence: max(t.Silence, partner.Silence)}
}

// Watch decides from a series of contacts when a member continues without its partner (S12).
type Watch struct {
	Timers

	last   Contact
	leased bool
	// Both periods begin at the end of a contact, so that a pause of this process is no evidence.
	silentSince time.Time // zero while the partner responds
	failedSince time.Time // zero unless the partner has failed in a way that overload does not explain
	reachedAt   time.Time // when the fence device has responded during this failure, or zero
	place       int       // the member's place in the fencing order when it began to reach the device
	// unleased grows with the time without a lease, and shrinks at a quarter of that rate with a lease. It thus
	// also detects a link that works only now and then.
	unleased time.Duration
}

// Observe records a contact, and whether this member had a lease at its end.
func (w *Watch) Observe(c Contact, leased bool) {
	if c.Late && !c.Responds && !c.Listens {
		return
	}
	switch passed := min(c.Ended.Sub(w.last.Ended), w.Wait); {
	case w.last.Ended.IsZero():
	case leased:
		w.unleased = max(w.unleased-passed/4, 0)
	default:
		w.unleased = min(w.unleased+passed, w.starvation(c))
	}
	w.last, w.leased = c, leased
	w.track(&w.silentSince, !c.Responds)
	lost := !c.Responds && !leased && (!c.Listens || w.lasted(w.silentSince, timing.PartnerPatience))
	w.track(&w.failedSince, lost || c.DiskFailed && !c.PrimaryWorks)
	if w.failedSince.IsZero() {
		w.reachedAt = time.Time{}
	}
}

// starvation returns the time without a lease after which this member stops waiting for one.
func (w *Watch) starvation(c Contact) time.Duration {
	if c.Empty {
		return 2 * w.Wait
	}
	return w.Wait + max(w.Wait, w.Silence)
}

// wait returns how long the failure that the last contact has shown must last.
func (w *Watch) wait() time.Duration {
	if c := w.last; c.Responds || c.ProcessEnded {
		return w.Wait
	}
	return max(w.Wait, w.Silence)
}

// track records the start of a condition, or clears it.
func (w *Watch) track(since *time.Time, holds bool) {
	if !holds {
		*since = time.Time{}
	} else if since.IsZero() {
		*since = w.last.Ended
	}
}

func (w *Watch) lasted(since time.Time, d time.Duration) bool {
	return !since.IsZero() && w.last.Ended.Sub(since) >= d
}

// Failed reports whether the last contact has shown a failure that can justify fencing. The caller must cancel a
// running fence agent if it has not.
func (w *Watch) Failed() bool { return !w.failedSince.IsZero() }

// Idle reports whether Next returns None in every Situation.
func (w *Watch) Idle() bool { return w.leased && !w.Failed() }

// Reached records that the fence device has responded at the given time. The member's delay begins only then, so
// the fencing order also holds when both devices return after a failure of their network.
func (w *Watch) Reached(at time.Time) { w.reachedAt = at }

// FenceFailed records a failed attempt to fence. The next attempt begins with ReachDevice again.
func (w *Watch) FenceFailed() { w.reachedAt = time.Time{} }

// Next returns the action that is due after the last contact. The delay begins again if the member could not serve
// or its place has changed. Otherwise both delays could be over at the moment when a switch returns.
func (w *Watch) Next(s Situation) Action {
	if w.Idle() || !s.Paired || s.DiskFailed || len(s.Voters) != 2 || !slices.Contains(s.Voters, s.Member) {
		return None
	}
	failed, starved := w.lasted(w.failedSince, w.wait()), w.unleased >= w.starvation(w.last)
	switch {
	// A committed change of the primary is in both Raft logs. The caller must rule out an uncommitted one.
	case s.Mode == PrimaryContinues && s.hasPrimary() && s.State.Operation == nil && (failed || starved || w.lasted(w.silentSince, w.wait())):
		return Continue
	case s.Mode != Fence:
	case w.last.Empty && starved && s.State.Operation == nil && s.MayIgnoreEmpty():
		return Continue
	case !failed || !s.couldServe():
		w.reachedAt = time.Time{}
	case w.reachedAt.IsZero() || w.place != s.fencingOrder():
		w.reachedAt, w.place = time.Time{}, s.fencingOrder()
		return ReachDevice
	case w.last.Began.Sub(w.reachedAt) >= time.Duration(w.place)*w.Delay:
		return FenceFirst
	}
	return None
}
