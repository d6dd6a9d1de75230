package upstream

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/lb"
)

// Denylist is a small set of statements whose entries expire after denyTime. A statement is identified
// by its *lb.Verdict, which all statements with the same fingerprint share as long as it stays in the
// classifier's cache. It is safe for concurrent use.
type Denylist struct {
	entries atomic.Pointer[[]deniedVerdict]
}

type deniedVerdict struct {
	verdict *lb.Verdict
	until   int64
}

// maxDeniedVerdicts limits the size of a Denylist. The oldest entry is evicted first.
const maxDeniedVerdicts = 64

// Add adds v to the list for denyTime.
func (d *Denylist) Add(v *lb.Verdict, now int64) {
	for v != nil {
		old := d.entries.Load()
		var next []deniedVerdict
		if old != nil {
			next = slices.DeleteFunc(slices.Clone(*old), func(r deniedVerdict) bool { return r.verdict == v || r.until < now })
		}
		if len(next) == maxDeniedVerdicts {
			next = next[1:]
		}
		next = append(next, deniedVerdict{v, now + int64(denyTime/time.Nanosecond)})
		if d.entries.CompareAndSwap(old, &next) {
			return
		}
	}
}

// Has reports whether v is in the list. It calls now only if v was ever added.
func (d *Denylist) Has(v *lb.Verdict, now func() int64) bool {
	all := d.entries.Load()
	return all != nil && slices.ContainsFunc(*all, func(r deniedVerdict) bool { return r.verdict == v && now() < r.until })
}

// denyTime is how long a statement is remembered after it failed on a standby or was added to a
// Denylist.
const denyTime = 10 * time.Minute
