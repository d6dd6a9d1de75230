package proxy

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/proxy/session"
)

// Per-statement counters are sharded, so that sessions on different CPUs write to different cache lines. A
// session always uses the same shard, and readers sum all shards. Each shard is padded to two cache lines,
// because CPUs fetch lines in pairs.

// kind is the type of a statement, derived from the first word of its command tag.
type kind uint8

const (
	kindSelect kind = iota
	kindInsert
	kindUpdate
	kindDelete
	kindDDL
	kindOther
	numKinds
)

func kindOf(tag []byte) kind {
	n := 0
	for n < len(tag) && tag[n] != ' ' {
		n++
	}
	switch string(tag[:n]) {
	case "SELECT":
		return kindSelect
	case "INSERT":
		return kindInsert
	case "UPDATE":
		return kindUpdate
	case "DELETE":
		return kindDelete
	case "CREATE", "ALTER", "DROP", "TRUNCATE", "COMMENT", "GRANT", "REVOKE", "REINDEX", "REFRESH":
		return kindDDL
	}
	return kindOther
}

// route says whether a statement ran on the primary or on a standby.
type route uint8

const (
	routePrimary route = iota
	routeStandby
	numRoutes
)

func routeOf(slot session.Slot) route {
	if slot == session.Standby {
		return routeStandby
	}
	return routePrimary
}

// String returns the value of the metric label "route".
func (r route) String() string {
	if r == routeStandby {
		return "standby"
	}
	return "primary"
}

// backendCounters counts the statements and errors of one backend since this process started.
type backendCounters []counterShard

type counterShard struct {
	statements     [numRoutes][numKinds]atomic.Uint64
	fatals, errors atomic.Uint64
	_              [16]byte
}

func (c *counterShard) completed(slot session.Slot, tag []byte) {
	c.statements[routeOf(slot)][kindOf(tag)].Add(1)
}

func (c *counterShard) failed(fatal bool) {
	if fatal {
		c.fatals.Add(1)
	} else {
		c.errors.Add(1)
	}
}

// totals is the sum of all shards of a backendCounters.
type totals struct {
	statements     [numRoutes][numKinds]uint64
	fatals, errors uint64
}

func (c backendCounters) sum() (sum totals) {
	for i := range c {
		s := &c[i]
		for r := range s.statements {
			for k := range s.statements[r] {
				sum.statements[r][k] += s.statements[r][k].Load()
			}
		}
		sum.fatals += s.fatals.Load()
		sum.errors += s.errors.Load()
	}
	return sum
}

func (t *totals) byKind(k kind) uint64 {
	return t.statements[routePrimary][k] + t.statements[routeStandby][k]
}

func (t *totals) byRoute(r route) (n uint64) {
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
