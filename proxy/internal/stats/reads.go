package stats

import (
	"sync/atomic"

	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
)

// maxReasons is the number of counters that are reserved for reasons.
const maxReasons = 46

var _ [maxReasons - routing.NumReasons]struct{} // does not compile if there are too many

// Reads returns the counter of the reads that had the reason r.
func Reads(r routing.Reason) Counter { return firstReason + Counter(r) }

// examples holds one statement for each reason.
type examples struct {
	current  atomic.Uint64 // has a bit for each reason whose example is from this Period
	byReason [routing.NumReasons]atomic.Pointer[routing.Example]
}

// CountRead counts a read in one of d's shards, and reports whether the caller should call SetExample. That is the
// case once in a Period, and whenever the count has doubled, so that a client's first statement is soon replaced.
func (d *Database) CountRead(shard *DatabaseShard, r routing.Reason) (wantsExample bool) {
	n := shard.counters[Reads(r)].Add(1)
	return n&(n-1) == 0 || d.examples.current.Load()&(1<<r) == 0
}

// SetExample replaces the example of a reason.
func (d *Database) SetExample(r routing.Reason, statement, detail string) {
	d.examples.byReason[r].Store(&routing.Example{Statement: cleantext.Message(statement), Detail: cleantext.Message(detail)})
	d.examples.current.Or(1 << r)
}

// Routing returns the reads by reason.
func (d *Database) Routing() (report routing.Database) {
	recent := d.Recent()
	totals := d.sum()
	for r := range routing.All {
		if example := d.examples.byReason[r].Load(); example != nil {
			report.AddReads(r, totals[Reads(r)], recent[Reads(r)], *example)
		}
	}
	return report
}
