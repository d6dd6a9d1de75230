package stats

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/proxy/core"
)

// Per-statement counters are sharded, so that sessions on different CPUs write to different cache lines. A
// session uses the shard of its event loop, and readers sum all shards. Each shard is padded to two cache lines,
// because CPUs fetch lines in pairs.

// Kind is the type of a statement, derived from the first word of its command tag.
type Kind uint8

// The kinds of statements.
const (
	Select Kind = iota
	Insert
	Update
	Delete
	DDL
	Other
	numKinds
)

func kindOf(tag []byte) Kind {
	n := 0
	for n < len(tag) && tag[n] != ' ' {
		n++
	}
	switch string(tag[:n]) {
	case "SELECT":
		return Select
	case "INSERT":
		return Insert
	case "UPDATE":
		return Update
	case "DELETE":
		return Delete
	case "CREATE", "ALTER", "DROP", "TRUNCATE", "COMMENT", "GRANT", "REVOKE", "REINDEX", "REFRESH":
		return DDL
	}
	return Other
}

// Route says whether a statement ran on the primary or on a standby.
type Route uint8

// The routes of statements.
const (
	Primary Route = iota
	Standby
	numRoutes
)

func routeOf(slot core.Slot) Route {
	if slot == core.Standby {
		return Standby
	}
	return Primary
}

// String returns the value of the metric label "route".
func (r Route) String() string {
	if r == Standby {
		return "standby"
	}
	return "primary"
}

// BackendCounters counts the statements and errors of one backend since this process started.
type BackendCounters []BackendShard

// BackendShard is the part of a BackendCounters that the sessions of one event loop update.
type BackendShard struct {
	statements     [numRoutes][numKinds]atomic.Uint64
	fatals, errors atomic.Uint64
	_              [16]byte
}

// Completed counts a statement by its command tag.
func (c *BackendShard) Completed(slot core.Slot, tag []byte) {
	c.statements[routeOf(slot)][kindOf(tag)].Add(1)
}

// Failed counts an error.
func (c *BackendShard) Failed(fatal bool) {
	if fatal {
		c.fatals.Add(1)
	} else {
		c.errors.Add(1)
	}
}

// Totals is the sum of all shards of a BackendCounters.
type Totals struct {
	statements     [numRoutes][numKinds]uint64
	Fatals, Errors uint64
}

// Sum adds up all shards.
func (c BackendCounters) Sum() (sum Totals) {
	for i := range c {
		s := &c[i]
		for r := range s.statements {
			for k := range s.statements[r] {
				sum.statements[r][k] += s.statements[r][k].Load()
			}
		}
		sum.Fatals += s.fatals.Load()
		sum.Errors += s.errors.Load()
	}
	return sum
}

// ByKind returns the number of statements of one kind.
func (t *Totals) ByKind(k Kind) uint64 {
	return t.statements[Primary][k] + t.statements[Standby][k]
}

// ByRoute returns the number of statements that took one route.
func (t *Totals) ByRoute(r Route) (n uint64) {
	for _, of := range t.statements[r] {
		n += of
	}
	return n
}

// A histogram has numBucketBounds upper bounds. The first is firstBucketBound, and each further bound is four
// times the previous one.
const (
	firstBucketBound = 100 * time.Microsecond
	numBucketBounds  = 10
)

// histogram is a sharded histogram of durations.
type histogram []histogramShard

type histogramShard struct {
	buckets [numBucketBounds + 1]atomic.Uint64 // the last bucket has no upper bound
	sum     atomic.Int64                       // nanoseconds
	_       [32]byte
}

func (h histogram) observe(shard int, d time.Duration) {
	i := 0
	for bound := firstBucketBound; i < numBucketBounds && d > bound; bound *= 4 {
		i++
	}
	h[shard].buckets[i].Add(1)
	h[shard].sum.Add(int64(d))
}

// count returns the number of observations.
func (h histogram) count() (n uint64) {
	for s := range h {
		for i := range h[s].buckets {
			n += h[s].buckets[i].Load()
		}
	}
	return n
}

// metric returns a snapshot of the histogram as a Prometheus metric.
func (h histogram) metric(desc *prometheus.Desc, labels ...string) prometheus.Metric {
	var count uint64
	var sum time.Duration
	upTo := make(map[float64]uint64, numBucketBounds)
	for i, bound := range prometheus.ExponentialBuckets(firstBucketBound.Seconds(), 4, numBucketBounds) {
		for s := range h {
			count += h[s].buckets[i].Load()
		}
		upTo[bound] = count
	}
	for s := range h {
		count += h[s].buckets[numBucketBounds].Load()
		sum += time.Duration(h[s].sum.Load())
	}
	return prometheus.MustNewConstHistogram(desc, count, sum.Seconds(), upTo, labels...)
}
