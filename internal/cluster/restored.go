package cluster

import "fmt"

// WALExtent describes the newest timeline in a server's WAL files. The WAL ends between Low and High. A crash
// can leave an incomplete record, so a server is known to lack WAL only if that lies beyond High.
type WALExtent struct {
	SystemID uint64 `json:"system_id"`
	Timeline uint32 `json:"timeline"`
	History  []Fork `json:"history,omitempty"`
	Low      LSN    `json:"low"`
	High     LSN    `json:"high"`
}

// Lacks reports whether the WAL files of a standby are known to end before a position.
func (l *Local) Lacks(flushed LSN) bool {
	return l != nil && l.WAL != nil && max(l.End, l.WAL.High) < flushed
}

// Comparison is the result of comparing the primary's WAL files with those of the standbys at its start.
type Comparison struct {
	Pending bool   `json:"pending,omitempty"` // there is no result yet for the running server
	Ahead   string `json:"ahead,omitempty"`   // a standby that has WAL which the primary lacks
	Blind   bool   `json:"blind,omitempty"`   // there are standbys, but the position of none was known
}

// Run describes the WAL of a primary's running postmaster.
type Run struct {
	// Origin is an upper bound for the end of the WAL when the postmaster started. It is 0 if that is unknown.
	Origin LSN `json:"origin,omitempty"`
	// Replicated is the furthest position that a standby has replayed from this postmaster. It is the end of a
	// complete, flushed record, so crash recovery always reaches it.
	Replicated LSN `json:"replicated,omitempty"`
	// Ended changes whenever a transaction with a transaction ID ends.
	Ended uint64 `json:"ended,omitempty"`
}

// OriginMargin is the part of Run.Origin that allows for a checkpoint record and a page header.
const OriginMargin = 256

// Comparable reports whether the WAL of a backend counts as evidence against the last primary.
func (s *State) Comparable(backend string) bool {
	b := s.Backend(backend)
	if b == nil || s.Restore != nil {
		return false
	}
	hasOwnWAL := backend != s.LastPrimary() && !s.OnDisk(backend)
	distrusted := b.Rebuild || b.Status == StatusDetached || b.Status == StatusQuarantined
	return hasOwnWAL && !distrusted
}

// describesRun reports whether o is a probe of the last primary on the cluster's timeline, with a known Run. An
// operator can give up WAL on a DRBD disk without a change of the timeline, so such a primary does not count.
func (s *State) describesRun(o Observation) bool {
	isLastPrimary := o.Backend == s.LastPrimary() && s.OnTimeline(o.SystemID, o.Timeline)
	return isLastPrimary && o.Run.Origin > 0 && !s.OnDisk(o.Backend)
}

// AheadAtStart returns a standby that had more WAL than the probed primary when that started, or "". It detects the
// loss even if the primary has written more WAL since.
func (s *State) AheadAtStart(primary Observation) string {
	if !s.describesRun(primary) || primary.PostmasterAt.UnixMicro() <= s.Marks.Postmaster || primary.Run.Origin >= s.Marks.Replicated {
		return ""
	}
	for i := range s.Backends {
		if name := s.Backends[i].Name; s.Comparable(name) && s.Marks.Flushed[name] > primary.Run.Origin {
			return name
		}
	}
	return ""
}

// RestoredPrimary returns the former primary if it was quarantined because it has lost WAL, and nil otherwise.
func (s *State) RestoredPrimary() *Backend {
	if b := s.Backend(s.Former); b != nil && b.Rebuild && s.Restored {
		return b
	}
	return nil
}

// quarantineRestored takes a primary that has lost WAL out of service. The server needs a rebuild, because
// pg_rewind cannot detect a divergence within one timeline.
func (e *edit) quarantineRestored(b *Backend, c Command) error {
	switch {
	case e.Operation != nil:
		return fmt.Errorf("%s is under way", e.Operation.Kind.Indefinite())
	case b.Name != e.LastPrimary():
		return fmt.Errorf("%s is not the primary", b.Name)
	case b.Status == StatusDetached || b.Status == StatusRecovering:
		return fmt.Errorf("%s is %s", b.Name, b.Status)
	case e.RestoredPrimary() != nil:
		return nil
	}
	e.clearPrimary(c)
	e.setStatusAndRole(b, StatusQuarantined, RoleUnknown)
	e.Restored, e.Overwritten, b.Rebuild = true, c.Forced, true
	e.addEvent(Event{Kind: EventNodeQuarantined, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
	return nil
}
