package lb

import (
	"hash/maphash"
	"sync"
	"sync/atomic"
)

// maxDenied limits the number of statements that are remembered as having failed on a standby. Forgetting one
// costs an extra round trip to a standby, but never causes a wrong result.
const maxDenied = 1024

// denylist holds the fingerprints of statements that failed on a standby, each with the time until which it
// is sent to the primary. Lookups happen for every read and changes are rare, so each change copies the map.
type denylist struct {
	current atomic.Pointer[map[denylistKey]int64] // nil until the first call of Deny
	change  sync.Mutex                            // serializes replacements of current
}

// denylistKey identifies a fingerprint in a database by its hash. A collision only sends an extra statement
// to the primary.
type denylistKey struct {
	database string
	hash     uint64
}

// Deny sends all statements in database that have the same fingerprint as sql to the primary, until the given
// time. Call it when sql has failed on a standby with an error that may be specific to standbys. Times are
// nanoseconds on the caller's monotonic clock. Entries that have expired by now are removed.
func (c *Classifier) Deny(database string, settings LexSettings, sql []byte, now, until int64) {
	var s Scratch
	s.fill(nil, settings, sql)
	c.denylist.change.Lock()
	defer c.denylist.change.Unlock()
	next := map[denylistKey]int64{{database, maphash.Bytes(c.seed, s.key[:s.fingerprint])}: until}
	for old, end := range c.denylist.all() {
		if _, again := next[old]; !again && end > now && len(next) < maxDenied {
			next[old] = end
		}
	}
	c.denylist.current.Store(&next)
}

func (l *denylist) all() map[denylistKey]int64 {
	if p := l.current.Load(); p != nil {
		return *p
	}
	return nil
}

// Denied reports whether the query string that was last classified with scratch recently failed on a standby
// (see Deny), and its entry has not expired by now. If so, it must go to the primary even if its verdict
// allows a standby.
func (c *Classifier) Denied(database string, scratch *Scratch, now int64) bool {
	all := c.denylist.all()
	if len(all) == 0 {
		return false
	}
	until, ok := all[denylistKey{database, maphash.Bytes(c.seed, scratch.key[:scratch.fingerprint])}]
	return ok && now < until
}
