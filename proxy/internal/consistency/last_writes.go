package consistency

import (
	"math"
	"sync/atomic"
)

// LastWrites records the last write of each user in each database, so that a user's next session sees what
// the previous one wrote.
type LastWrites struct {
	boundedMap[UserDatabase, LastWrite]
}

// UserDatabase is a pair of user name and database name, used as a map key.
type UserDatabase struct{ User, Database string }

// LastWrite records when one user last wrote to a database. mark is 1 + the value that Sampler.Mark had
// when the server's response was read, so 0 means no write. Sessions keep a pointer to the entry and update
// it without a lock.
type LastWrite struct{ mark atomic.Uint64 }

// evictedMark is the mark of a LastWrite that was evicted from LastWrites.
const evictedMark = math.MaxUint64

// maxLastWrites limits the number of entries in LastWrites. Beyond that, each new user evicts another one,
// whose next session may then read from a standby that has not replayed the user's last write.
const maxLastWrites = 100_000

// NewLastWrites returns an empty LastWrites.
func NewLastWrites() *LastWrites {
	return &LastWrites{boundedMap[UserDatabase, LastWrite]{
		maxKeys: maxLastWrites, newValue: func() *LastWrite { return new(LastWrite) }, onEvict: func(u *LastWrite) { u.mark.Store(evictedMark) },
	}}
}

// Note records that the user has written, at the given value of Sampler.Mark, and returns the user's entry.
// To save a map lookup, the session passes the result of its previous call as at, or nil on the first call.
func (w *LastWrites) Note(at *LastWrite, user UserDatabase, mark uint64) *LastWrite {
	for at == nil || !at.record(mark) {
		at = w.get(user)
	}
	return at
}

// record advances the user's last write to mark. It returns false if the entry has been evicted.
func (u *LastWrite) record(mark uint64) bool {
	storeMax(&u.mark, mark+1) // cannot overwrite evictedMark, which is the largest value
	return u.mark.Load() != evictedMark
}

// Lookup returns the Sampler.Mark of the user's last write. ok is false if no write is recorded.
func (w *LastWrites) Lookup(user UserDatabase) (mark uint64, ok bool) {
	u := w.peek(user)
	if u == nil {
		return 0, false
	}
	mark = u.mark.Load()
	return mark - 1, mark != 0 && mark != evictedMark
}
