package prepare

import (
	"sync/atomic"
	"time"
)

// A statement repeats if it has been seen enoughSights times in the current window. PostgreSQL considers a
// generic plan only after five executions, and a query string that contains its values must not evict a
// statement that is in use.
const (
	enoughSights = 5
	window       = 10 * time.Second
)

const (
	slotBits  = 12
	countBits = 3
	countMask = 1<<countBits - 1
)

const golden = 0x9e3779b97f4a7c15 // 2^64 divided by the golden ratio

// Sights counts how often statements were seen recently. The counts are approximate: a statement replaces any
// other in its slot, and concurrent sights may count as one. The zero value is ready, and safe for concurrent use.
type Sights struct {
	slots [1 << slotBits]atomic.Uint64 // a tag, with the count in its lowest bits
}

// slot returns the slot and the tag of a statement. Both depend on the window, so two statements that share a
// slot are separated in the next one.
func (s *Sights) slot(hash uint32, now int64) (slot *atomic.Uint64, tag uint64) {
	mixed := (uint64(now/int64(window))<<32 | uint64(hash)) * golden
	mixed = (mixed ^ mixed>>32) * golden
	return &s.slots[mixed>>(64-slotBits)], mixed &^ countMask
}

// Repeats counts a sight of the statement with the given checksum, and reports whether the statement repeats. now
// is a monotonic time in nanoseconds.
func (s *Sights) Repeats(hash uint32, now int64) bool {
	slot, tag := s.slot(hash, now)
	seen := slot.Load()
	if seen&^countMask != tag {
		seen = tag
	}
	if seen&countMask < enoughSights {
		seen++
		slot.Store(seen)
	}
	return seen&countMask == enoughSights
}

// Forget drops the count of a statement.
func (s *Sights) Forget(hash uint32, now int64) {
	slot, _ := s.slot(hash, now)
	slot.Store(0)
}
