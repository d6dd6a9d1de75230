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

// Comparison is the result of comparing the primary's WAL files with those of the standbys at its start.
type Comparison struct {
	Pending bool   `json:"pending,omitempty"` // there is no result yet for the running server
	Ahead   string `json:"ahead,omitempty"`   // a standby that has WAL which the primary lacks
	Blind   bool   `json:"blind,omitempty"`   // there are standbys, but the position of none was known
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
		return fmt.Errorf("a %s is under way", e.Operation.Kind)
	case b.Name != e.LastPrimary():
		return fmt.Errorf("%s is not the primary", b.Name)
	case b.Status == StatusDetached || b.Status == StatusRecovering:
		return fmt.Errorf("%s is %s", b.Name, b.Status)
	case e.RestoredPrimary() != nil:
		return nil
	}
	e.clearPrimary(c)
	e.setStatusAndRole(b, StatusQuarantined, RoleUnknown)
	e.Restored, b.Rebuild = true, true
	e.addEvent(Event{Kind: EventNodeQuarantined, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
	return nil
}
