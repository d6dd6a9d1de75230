package proxy

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/lb"
)

// verdictDenylist has verdicts on statements of which something was found out that holds for a
// while. Statements with one fingerprint have the same verdict for as long as that is in the cache,
// so that the verdict stands for all of them. It is safe for concurrent use.
type verdictDenylist struct {
	entries atomic.Pointer[[]deniedVerdict]
}

type deniedVerdict struct {
	verdict *lb.Verdict
	until   int64
}

// maxDeniedVerdicts bounds them; the oldest is forgotten first.
const maxDeniedVerdicts = 64

// add remembers one for distrustTime.
func (d *verdictDenylist) add(v *lb.Verdict, now int64) {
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

func (d *verdictDenylist) has(v *lb.Verdict, now func() int64) bool {
	all := d.entries.Load()
	return all != nil && slices.ContainsFunc(*all, func(r deniedVerdict) bool { return r.verdict == v && now() < r.until })
}

// distrustTime is for how long a statement that a standby refused goes to the primary.
const denyTime = 10 * time.Minute
