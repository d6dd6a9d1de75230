package local

import (
	"path/filepath"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
)

// conflictSlot is the slot that PostgreSQL 19 creates on a primary that has a subscription with retain_dead_tuples.
const conflictSlot = "pg_conflict_detection"

// discardConflictSlot removes conflictSlot from a stopped standby. A former primary can neither advance the slot nor drop
// it, so hot_standby_feedback would hold back vacuum on the new primary forever. A promoted server creates it again.
func (s *Server) discardConflictSlot() error {
	slot := filepath.Join(s.DataDir(), "pg_replslot", conflictSlot)
	if s.Layout().Version < 190000 || !disk.Exists(slot) || !disk.Exists(filepath.Join(s.DataDir(), "standby.signal")) {
		return nil
	}
	s.log.Info("removing a slot that only a primary can use", "slot", conflictSlot)
	return disk.Rename(slot, slot+".tmp") // The server deletes such a directory when it starts (StartupReplicationSlots).
}
