package prepare

import "sync/atomic"

const unfitSlots = 1 << 10

// Unfit remembers the statements that must not be prepared under one version of their schema. A statement replaces any
// other in its slot. The zero value is ready, and safe for concurrent use.
type Unfit struct{ slots [unfitSlots]atomic.Uint64 }

// Add records the statement with the given checksum.
func (u *Unfit) Add(hash uint32, version uint64) {
	key := mix(version<<32 | uint64(hash))
	u.slots[key%unfitSlots].Store(key)
}

// Has reports whether Add was called with these arguments.
func (u *Unfit) Has(hash uint32, version uint64) bool {
	key := mix(version<<32 | uint64(hash))
	return u.slots[key%unfitSlots].Load() == key
}
