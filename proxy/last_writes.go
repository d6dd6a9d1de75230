package proxy

import (
	"math"
	"sync/atomic"
)

// lastWrites remembers the last write of each user in each database, so that a user's next
// session does not read older data than the last one wrote.
type lastWrites struct {
	boundedMap[userDatabase, userLastWrite]
}

// userOf is a user in a database.
type userDatabase struct{ user, database string }

// userLastWrite is the last write of one user: 1 + Sampler.Mark when its answer was read.
// Sessions keep it, and note their writes in it without a lock.
type userLastWrite struct{ mark atomic.Uint64 }

// forgotten is the mark of a userLastWrite that is not in lastWrites any more.
const evictedMark = math.MaxUint64

// maxLastWrites bounds the users remembered. With more, one of them is forgotten for each new one:
// its next session may read from a standby that has not replayed its last write.
const maxLastWrites = 100_000

func newLastWrites() *lastWrites {
	return &lastWrites{boundedMap[userDatabase, userLastWrite]{
		maxKeys: maxLastWrites, newValue: func() *userLastWrite { return new(userLastWrite) }, onEvict: func(u *userLastWrite) { u.mark.Store(evictedMark) },
	}}
}

// note remembers a write. at is what the session's last call has returned; nil: this is
// the first one.
func (w *lastWrites) note(at *userLastWrite, user userDatabase, mark uint64) *userLastWrite {
	for at == nil || !at.record(mark) {
		at = w.get(user)
	}
	return at
}

// raise takes a write; false: the user was forgotten.
func (u *userLastWrite) record(mark uint64) bool {
	storeMax(&u.mark, mark+1) // no mark is above forgotten
	return u.mark.Load() != evictedMark
}

// of returns the mark of a user's last write; false: none is known.
func (w *lastWrites) of(user userDatabase) (mark uint64, ok bool) {
	u := w.peek(user)
	if u == nil {
		return 0, false
	}
	mark = u.mark.Load()
	return mark - 1, mark != 0 && mark != evictedMark
}
