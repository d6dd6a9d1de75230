package stats

import (
	"sync"
	"sync/atomic"
	"time"
)

// Counter identifies a per-database counter. Up to Logins, the order is that of the columns of PgBouncer's
// SHOW STATS. Times are in nanoseconds.
type Counter uint8

// The counters of a database.
const (
	Assignments Counter = iota // times that a session acquired a server connection
	Transactions
	Queries  // simple queries and pipelines up to Sync that a server completed
	Received // bytes from clients
	Sent     // bytes to clients
	TransactionTime
	QueryTime
	WaitTime // time that sessions waited for a server connection
	ClientParses
	ServerParses // always 0, like ClientParses and Binds
	Binds
	Logins
	PreparedReads // plain reads under pool.prepare that used a prepared statement
	UnnamedReads  // plain reads under pool.prepare that did not
	RetriedReads  // prepared reads that ran again as the client sent them
	// PreparableReads estimates the plain reads that would have been prepared if pool.prepare had applied.
	PreparableReads
	ReplacedConstants    // constants of simple queries that ran as parameters
	UnopenedTransactions // transactions that ended without having begun on a server
	firstReason          // see Reads
	numCounters          = firstReason + maxReasons
)

// DatabaseTotals holds a database's counters, summed over all shards.
type DatabaseTotals [numCounters]uint64

// DatabaseShard holds the counters that the sessions of one event loop update. It fills four pairs of cache lines.
type DatabaseShard struct {
	counters [numCounters]atomic.Uint64
}

// Add adds n to a counter.
func (d *DatabaseShard) Add(stat Counter, n uint64) { d.counters[stat].Add(n) }

// AddDuration adds the interval between two monotonic times, from and to, to the counter stat.
func (d *DatabaseShard) AddDuration(stat Counter, from, to int64) {
	d.Add(stat, uint64(max(to-from, 0)))
}

// Period is the interval between snapshots of the counters. As in PgBouncer, averages cover the last one
// to two periods.
const Period = time.Minute

// Database counts the activity of clients in one database since its first use.
type Database struct {
	shards   []DatabaseShard
	examples examples
	mu       struct {
		sync.Mutex
		newer, older snapshot
	}
}

type snapshot struct {
	at     time.Time
	totals DatabaseTotals
}

// NewDatabase returns counters for a database that are sharded like m.
func (m *Metrics) NewDatabase() *Database {
	d := &Database{shards: make([]DatabaseShard, m.shards)}
	d.mu.newer.at = time.Now()
	d.mu.older = d.mu.newer
	return d
}

// Shard returns the counters with the index that Metrics.Shard has returned.
func (d *Database) Shard(index int) *DatabaseShard { return &d.shards[index] }

// EndPeriod takes a snapshot of the counters. It must be called once in every Period.
func (d *Database) EndPeriod(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.older, d.mu.newer = d.mu.newer, snapshot{now, d.sum()}
	d.examples.current.Store(0)
}

func (d *Database) sum() (t DatabaseTotals) {
	for i := range d.shards {
		for stat := range t {
			t[stat] += d.shards[i].counters[stat].Load()
		}
	}
	return t
}

// Report returns the totals, and the averages of the last one to two periods.
func (d *Database) Report() (totals, averages DatabaseTotals) {
	d.mu.Lock()
	defer d.mu.Unlock()
	totals = d.sum()
	return totals, totals.averagesSince(d.mu.older.totals, time.Since(d.mu.older.at))
}

// Recent returns what was counted in the last one to two periods.
func (d *Database) Recent() DatabaseTotals {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.sum().since(d.mu.older.totals)
}

// since returns what was counted between an earlier snapshot, before, and t.
func (t DatabaseTotals) since(before DatabaseTotals) DatabaseTotals {
	for stat := range t {
		t[stat] -= before[stat]
	}
	return t
}

// averagesSince returns the averages for the period between an earlier snapshot, before, and t. Times are
// averaged per transaction, query or acquired connection. All other counters are averaged per second.
func (t DatabaseTotals) averagesSince(before DatabaseTotals, elapsed time.Duration) (average DatabaseTotals) {
	t = t.since(before)
	for stat, n := range t {
		average[stat] = uint64(float64(n) / max(elapsed.Seconds(), 1))
	}
	average[TransactionTime] = t[TransactionTime] / max(t[Transactions], 1)
	average[QueryTime] = t[QueryTime] / max(t[Queries], 1)
	average[WaitTime] = t[WaitTime] / max(t[Assignments], 1)
	return average
}

// Values returns the counters as PgBouncer shows them, with times in microseconds.
func (t DatabaseTotals) Values() []any {
	row := make([]any, Logins+1)
	for stat, n := range t[:len(row)] {
		switch Counter(stat) {
		case TransactionTime, QueryTime, WaitTime:
			n /= uint64(time.Microsecond)
		default:
		}
		row[stat] = int(n)
	}
	return row
}
