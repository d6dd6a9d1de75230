package proxy

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// databaseStat identifies a per-database counter. The order is that of the columns of PgBouncer's SHOW STATS.
// Times are in nanoseconds.
type databaseStat uint8

const (
	statAssignments databaseStat = iota // times that a session acquired a server connection
	statTransactions
	statQueries  // simple queries and pipelines up to Sync that a server completed
	statReceived // bytes from clients
	statSent     // bytes to clients
	statTransactionTime
	statQueryTime
	statWaitTime // time that sessions waited for a server connection
	statClientParses
	statServerParses // always 0, like statClientParses and statBinds
	statBinds
	statLogins
	databaseStatCount
)

// databaseTotals holds a database's counters, summed over all shards.
type databaseTotals [databaseStatCount]uint64

// databaseShard holds the counters that the sessions of one event loop update. It is padded to two cache
// lines.
type databaseShard struct {
	counters [databaseStatCount]atomic.Uint64
	_        [32]byte
}

func (d *databaseShard) add(stat databaseStat, n uint64) { d.counters[stat].Add(n) }

// addDuration adds the interval between two monotonic times, from and to, to the counter stat.
func (d *databaseShard) addDuration(stat databaseStat, from, to int64) {
	d.add(stat, uint64(max(to-from, 0)))
}

// statsPeriod is the interval between snapshots of the counters. As in PgBouncer, averages cover the last one
// to two periods.
const statsPeriod = time.Minute

// databaseStats counts client activity per database since this process started.
type databaseStats struct {
	shards int
	mu     struct {
		sync.Mutex
		byName       map[string][]databaseShard
		newer, older databaseSnapshot
	}
}

type databaseSnapshot struct {
	at     time.Time
	totals map[string]databaseTotals
}

func newDatabaseStats(shards int) *databaseStats {
	d := &databaseStats{shards: shards}
	d.mu.byName = make(map[string][]databaseShard)
	d.mu.newer.at = time.Now()
	d.mu.older = d.mu.newer
	return d
}

// shardFor returns the given shard of a database's counters, creating the counters if necessary.
func (d *databaseStats) shardFor(database string, shard int) *databaseShard {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.byName[database] == nil {
		d.mu.byName[database] = make([]databaseShard, d.shards)
	}
	return &d.mu.byName[database][shard]
}

// run takes a snapshot of the counters every statsPeriod until ctx is canceled.
func (d *databaseStats) run(ctx context.Context) {
	period := time.NewTicker(statsPeriod)
	defer period.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-period.C:
			d.mu.Lock()
			d.mu.older, d.mu.newer = d.mu.newer, databaseSnapshot{now, d.sum()}
			d.mu.Unlock()
		}
	}
}

// sum returns the totals of each database. d.mu must be held.
func (d *databaseStats) sum() map[string]databaseTotals {
	all := make(map[string]databaseTotals, len(d.mu.byName))
	for name, shards := range d.mu.byName {
		var t databaseTotals
		for i := range shards {
			for stat := range t {
				t[stat] += shards[i].counters[stat].Load()
			}
		}
		all[name] = t
	}
	return all
}

// report returns the names of the databases, and for each its totals and averages.
func (d *databaseStats) report() (names []string, totals, averages map[string]databaseTotals) {
	d.mu.Lock()
	defer d.mu.Unlock()
	totals, averages = d.sum(), make(map[string]databaseTotals)
	for name, now := range totals {
		averages[name] = now.averagesSince(d.mu.older.totals[name], time.Since(d.mu.older.at))
	}
	return slices.Sorted(maps.Keys(totals)), totals, averages
}

// averagesSince returns the averages for the period between an earlier snapshot, before, and t. Times are
// averaged per transaction, query or acquired connection. All other counters are averaged per second.
func (t databaseTotals) averagesSince(before databaseTotals, elapsed time.Duration) (average databaseTotals) {
	for stat := range t {
		t[stat] -= before[stat]
	}
	for stat, n := range t {
		average[stat] = uint64(float64(n) / max(elapsed.Seconds(), 1))
	}
	average[statTransactionTime] = t[statTransactionTime] / max(t[statTransactions], 1)
	average[statQueryTime] = t[statQueryTime] / max(t[statQueries], 1)
	average[statWaitTime] = t[statWaitTime] / max(t[statAssignments], 1)
	return average
}

// values returns the counters as PgBouncer shows them, with times in microseconds.
func (t databaseTotals) values() []any {
	row := make([]any, len(t))
	for stat, n := range t {
		switch databaseStat(stat) {
		case statTransactionTime, statQueryTime, statWaitTime:
			n /= uint64(time.Microsecond)
		default:
		}
		row[stat] = int(n)
	}
	return row
}
