package health

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Cluster tells the Monitor what the members know together. Its methods must not block.
type Cluster interface {
	// State returns the replicated state.
	State() *cluster.State
	// LeaseEnd returns until when this member is in touch with a majority. After that its State may be out of date.
	LeaseEnd() time.Time
	// PrimaryProbe returns Backend, Timeline, LSN and At of the latest successful probe of the primary by any member.
	// It returns the zero value if there is none.
	PrimaryProbe() cluster.Observation
}

// streamDelay is how far a standby that streams may be behind its primary, also under load.
const streamDelay = 3 * time.Second

// primaryWAL is what standbys are measured against: where the primary's WAL ended at different times, according to the
// probes of this member or, while those fail, of another one.
type primaryWAL struct {
	backend  string
	timeline uint32
	track    []walPosition // oldest first; trackLength at most
	validFor time.Duration // after this time without a newer position, the last one no longer counts as the end of the WAL
	up       bool          // the primary may be writing
}

// add records a probe of the primary, unless a later one is recorded already.
func (w *primaryWAL) add(o cluster.Observation) {
	if w.backend != o.Backend || w.timeline != o.Timeline {
		w.backend, w.timeline, w.track = o.Backend, o.Timeline, nil
	}
	if !o.At.After(w.lastSeen()) {
		return
	}
	if len(w.track) >= trackLength {
		w.track = slices.Delete(w.track, 0, 1)
	}
	w.track = append(w.track, walPosition{o.At, o.LSN})
}

// update takes in this member's last probe of the recorded primary, and what the cluster knows. c may be nil.
func (w *primaryWAL) update(own cluster.Observation, c Cluster, interval time.Duration) {
	// Another member's probe is up to one interval old when it is read here, once per interval, and two messages carry it.
	w.validFor = 2*interval + 2*time.Second
	w.up = own.Ready && own.Role == cluster.RolePrimary
	if w.up {
		w.add(own)
	}
	if c == nil {
		return
	}
	state := c.State()
	if b := state.Backend(state.Primary); b == nil || b.Status != cluster.StatusUp {
		w.up = w.up || time.Now().After(c.LeaseEnd()) // the others may have promoted a standby since
		return
	}
	overdue := !w.up || time.Since(own.At) > 2*interval
	if other := c.PrimaryProbe(); overdue && other.Backend == state.Primary && other.Timeline == state.Timeline {
		w.add(other)
	}
	w.up = true
}

// lastSeen returns the time of the newest position, or the zero time if there is none.
func (w *primaryWAL) lastSeen() time.Time {
	if len(w.track) == 0 {
		return time.Time{}
	}
	return w.track[len(w.track)-1].at
}

// before returns the positions with which a standby's probe can be compared. Positions after the probe are left out,
// because what was written in between is no lag. The first one counts in any case.
func (w *primaryWAL) positionsBefore(s lastProbe) []walPosition {
	if s.info.timeline != w.timeline {
		return nil
	}
	n := len(w.track)
	for n > 1 && w.track[n-1].at.After(s.obs.At) {
		n--
	}
	return w.track[:n]
}

// lagBytes returns how much of what the primary had written before a standby's probe the standby had not replayed.
func (w *primaryWAL) lagBytes(s lastProbe) uint64 {
	track := w.positionsBefore(s)
	if len(track) == 0 {
		return 0
	}
	return uint64(max(track[len(track)-1].lsn, s.info.replayed) - s.info.replayed)
}

// currency is the last moment at which a standby is known to have had all of the primary's WAL. It outlasts the track.
type caughtUp struct {
	at    time.Time
	known bool // if false, at is the time of the standby's first probe
}

// lag returns an upper bound, to within one health interval, of how old a standby's data is, and the standby's new
// currency. The first rule that applies decides:
//
//  1. The standby has replayed up to the primary's last known position, and that position is recent or no primary is up: 0.
//  2. No primary is up, and the standby has replayed all that it received: it does not age, so that reads go on during a
//     failover. It keeps the age that it had when the primary was last seen, unless that is within streamDelay.
//  3. The lesser of two bounds: the time since the standby was last known to be current, by this member's clock, and the
//     age of the last commit that it replayed, by the clocks of both servers.
//
// While a primary is up, it proves nothing that a standby has replayed all that it received: its stream may be dead.
func (w *primaryWAL) lag(s lastProbe) (time.Duration, caughtUp) {
	current, track := s.caughtUp, w.positionsBefore(s)
	if current.at.IsZero() {
		current.at = s.obs.At
	}
	for _, p := range slices.Backward(track) {
		if p.lsn <= s.info.replayed {
			if !current.known || p.at.After(current.at) {
				current = caughtUp{p.at, true}
			}
			break
		}
	}
	age := max(s.obs.At.Sub(current.at), 0)
	if commit := time.Duration(s.info.xactAge * float64(time.Second)); commit >= 0 && (commit < age || !current.known) {
		age = commit
	}
	level, unseen := len(track) > 0 && w.lagBytes(s) == 0, max(s.obs.At.Sub(w.lastSeen()), 0)
	switch {
	case w.up && level && unseen <= w.validFor:
		return 0, current
	case w.up, !level && s.info.replayed < s.info.received:
		return age, current
	case !level && len(track) > 0 && age-unseen > streamDelay:
		return age - unseen, current
	}
	return 0, caughtUp{s.obs.At, true} // the time without a primary does not count later, either
}
