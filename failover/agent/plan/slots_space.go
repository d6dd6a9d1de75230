package plan

import (
	"cmp"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Space describes the disk that holds pg_wal. All values are in bytes. The zero value means that it is unknown.
type Space struct {
	Free, Total uint64
	Consumed    uint64 // decrease of Free in the interval between two checks
	Segment     uint64 // wal_segment_size
	MaxWAL      uint64 // max_wal_size
}

// reserve returns the free space below which a slot that retains the given amount of WAL is given up. The WAL is
// removed only by a later checkpoint, so the reserve covers the next checks and one checkpoint cycle. A slot that is
// needed is kept until the last check that can still prevent a full disk. So is a slot that retains too little to
// make a difference, because giving it up costs a rebuild.
func (s Space) reserve(retained uint64, needed bool) uint64 {
	if needed || retained < s.Free/4 {
		return 2*s.Segment + 2*s.Consumed
	}
	return 4*s.Segment + max(3*s.Consumed, s.cycle(), retained/4)
}

// cycle returns the WAL of one checkpoint cycle.
func (s Space) cycle() uint64 { return min(s.MaxWAL, s.Total/4) }

// fillsDisk reports whether the disk is running out of space, and would gain some if the slot s moved to the position
// to. A slot that is needed must hold a checkpoint cycle. Otherwise other files are filling the disk, and the standby
// would be cut off just before the failover that needs it.
func (v SlotView) fillsDisk(s Slot, to cluster.LSN, needed bool) bool {
	least := v.Space.Segment
	if needed {
		least = max(least, v.Space.cycle())
	}
	frees := s.Restart > 0 && to >= s.Restart+cluster.LSN(least)
	return v.Space.Total > 0 && frees && v.Space.Free < v.Space.reserve(s.RetainedBytes, needed)
}

// givesUp reports whether the WAL that the slot s retains for another backend has to be given up for space. A backend
// is absent if it is down, detached or quarantined for its commits, unless it is being rewound or started.
func (v SlotView) givesUp(s Slot, backend string) bool {
	unused := v.State.Backend(backend).DownOrDetached() || v.State.KeepsCommits(backend)
	absent := unused && !slices.Contains(v.Returning, backend)
	return v.fillsDisk(s, v.releaseTo(), !absent)
}

// releaseTo returns the position from which a slot still retains WAL after it has been given up. A standby keeps the
// WAL that the primary has not archived.
func (v SlotView) releaseTo() cluster.LSN {
	if v.Standby {
		return min(v.KeepFrom, cmp.Or(v.Unarchived, v.KeepFrom))
	}
	return v.Redo
}

// HoldersToRelease returns the slots that a primary would give up for space, if their standbys were not holders of
// logical slots. The leader has to end that status first (S13).
func (v SlotView) HoldersToRelease() (slots []string) {
	for _, s := range v.Slots {
		for i := range v.State.Backends {
			if b := v.State.Backends[i].Name; v.servesHolder(b) && s.Name == SlotName(b) && v.givesUp(s, b) {
				slots = append(slots, s.Name)
			}
		}
	}
	return slots
}

// CopyLimit returns the value of max_slot_wal_keep_size that invalidates those of a standby's copies of logical slots
// that would fill its disk, and spares the slots that retain less. It returns 0 if there is no such copy. Invalidation
// takes until the next restartpoint, so it cannot wait for the last moment.
func (v SlotView) CopyLimit(copies []Slot) (limit uint64) {
	for _, s := range copies {
		lags := s.Restart+cluster.LSN(v.Space.cycle()) <= v.KeepFrom
		if lags && v.fillsDisk(s, v.KeepFrom, false) {
			below := max(s.RetainedBytes, 3*v.Space.Segment) - 2*v.Space.Segment // PostgreSQL counts whole segments.
			limit = min(cmp.Or(limit, below), below)
		}
	}
	return limit
}

// forSpace marks changes as made for space.
func forSpace(changes ...SlotChange) []SlotChange {
	for i := range changes {
		changes[i].ForSpace = true
	}
	return changes
}
