package health

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Cluster gives the Monitor access to cluster-wide information. Its methods must not block.
type Cluster interface {
	// State returns the current cluster state.
	State() *cluster.State
	// LeaseEnd returns when this member's lease ends. After that time, State may be out of date.
	LeaseEnd() time.Time
	// PrimaryProbe returns the latest successful probe of the primary by any member, or the zero value if
	// there is none. Only Backend, Timeline, LSN and At are set.
	PrimaryProbe() cluster.Observation
}

// streamDelay is the lag that is considered normal for a streaming standby, even under load.
const streamDelay = 3 * time.Second

// primaryWAL is the recent history of the primary's WAL position, against which the lag of standbys is
// measured. It comes from this member's probes or, while those fail, from another member's.
type primaryWAL struct {
	backend  string
	timeline uint32
	track    []walPosition // oldest first; at most trackLength entries
	// validFor is how long the newest position is assumed to be the current end of the WAL.
	validFor time.Duration
	up       bool // true if the primary may be writing WAL
}

// add records the WAL position from a probe of the primary, unless a later probe is already recorded.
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
	w.track = append(w.track, walPosition{at: o.At, lsn: o.LSN})
}

// update records the primary's WAL position from own, this member's last probe of the current primary. If
// that probe failed or is overdue, and the cluster state shows the primary as up, it uses another member's
// probe from c. c may be nil.
func (w *primaryWAL) update(own cluster.Observation, c Cluster, interval time.Duration) {
	// Let a position stay valid long enough for another member's probe to replace it. Such a probe can be one
	// interval old, is read here only once per interval, and travels through the leader in two messages.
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
		// The cluster state shows no running primary. Without a lease that state may be stale, so assume that
		// a standby has been promoted and is writing WAL.
		w.up = w.up || time.Now().After(c.LeaseEnd())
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

// positionsBefore returns the primary's positions up to the time of a standby's probe. Later positions are
// omitted, because WAL written after the probe is not lag, but the oldest position is kept even if it is
// later. The result is nil if the standby is on another timeline.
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

// lagBytes returns how many bytes of WAL the primary had written, and the standby had not replayed, at the
// time of the standby's probe. It returns 0 if no position of the primary on the standby's timeline is known.
func (w *primaryWAL) lagBytes(s lastProbe) uint64 {
	track := w.positionsBefore(s)
	if len(track) == 0 {
		return 0
	}
	return uint64(max(track[len(track)-1].lsn, s.info.replayed) - s.info.replayed)
}

// caughtUp is the last time at which a standby is known to have had all of the primary's WAL. The time is
// kept even after the matching WAL position has dropped out of the primary's recorded history.
type caughtUp struct {
	at    time.Time
	known bool // if false, at is only the time of the standby's first probe
}

// lag returns an upper bound for the age of a standby's data, accurate to one health check interval, and the
// standby's updated caughtUp. The first matching rule applies:
//
//  1. If the standby has replayed up to the primary's last known position, and that position is recent or no
//     primary is up, the lag is 0.
//  2. If no primary is up and the standby has replayed all that it received, the lag stops growing, so that
//     reads continue during a failover. It stays at its value from when the primary was last seen, or is 0 if
//     that value is within streamDelay.
//  3. Otherwise the lag is the smaller of two values: the time since the standby was last caught up, on this
//     member's clock, and the age of the last replayed commit, which depends on both servers' clocks.
//
// Rule 2 does not apply while a primary is up, because the standby's replication connection may be dead.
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
	// Mark the standby as caught up, so that the time without a primary does not count as lag later.
	return 0, caughtUp{s.obs.At, true}
}
