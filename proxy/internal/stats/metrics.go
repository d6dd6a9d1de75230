// Package stats counts statements, errors and durations for the Prometheus metrics and the SHOW commands.
package stats

import (
	"maps"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/core"
)

// Metrics holds the Prometheus metrics of the data path and the counters for the SHOW commands.
type Metrics struct {
	shards   int                  // number of shards of each counter and histogram
	duration [numRoutes]histogram // statement durations
	poolWait histogram
	Stalls   prometheus.Counter
	limits   *prometheus.CounterVec // exceeded limits, labeled by configuration key
	balanced []balancedShard
	Users    *Users // not among Collectors, because its labels name databases and roles

	// byBackend holds the counters of every backend that was ever configured. Entries are never removed, so
	// sessions can cache pointers to them.
	byBackend atomic.Pointer[map[string]BackendCounters]
	adding    sync.Mutex // serializes updates of byBackend
}

// balancedShard counts the transactions that may write and started on a standby, by how they left it.
type balancedShard struct {
	stayed, moved atomic.Uint64
	_             [112]byte
}

// New returns metrics whose values are all zero.
func New() *Metrics {
	m := &Metrics{
		shards: runtime.GOMAXPROCS(0),
		Stalls: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pgproxy_event_loop_stalls_total",
			Help: "Event loop iterations that used a second of CPU time or more, while the other clients of the loop waited.",
		}),
		limits: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pgproxy_limits_exceeded_total",
			Help: "Clients refused, statements canceled and sessions ended because of a limit, by the configuration key of the limit.",
		}, []string{"limit"}),
	}
	m.poolWait, m.balanced = make(histogram, m.shards), make([]balancedShard, m.shards)
	m.Users = newUsers(m.shards)
	for r := range m.duration {
		m.duration[r] = make(histogram, m.shards)
	}
	m.byBackend.Store(&map[string]BackendCounters{})
	return m
}

// Configure creates the counters of any backends that have none yet.
func (m *Metrics) Configure(backends []cluster.Backend) {
	for i := range backends {
		m.ForBackend(backends[i].Name)
	}
}

// ForBackend returns the counters of a backend, creating them if necessary.
func (m *Metrics) ForBackend(backend string) BackendCounters {
	if c := (*m.byBackend.Load())[backend]; c != nil {
		return c
	}
	m.adding.Lock()
	defer m.adding.Unlock()
	all := maps.Clone(*m.byBackend.Load())
	if all[backend] == nil {
		all[backend] = make(BackendCounters, m.shards)
		m.byBackend.Store(&all)
	}
	return all[backend]
}

// Backends returns the counters of every backend that was ever configured. The caller must not change the map.
func (m *Metrics) Backends() map[string]BackendCounters { return *m.byBackend.Load() }

// Shards returns the number of shards.
func (m *Metrics) Shards() int { return m.shards }

// Shard returns the index of the shard for the event loop or session with number n.
func (m *Metrics) Shard(n uint64) int { return int(n % uint64(m.shards)) }

// LimitExceeded counts a client or session that exceeded the limit with the given configuration key.
func (m *Metrics) LimitExceeded(key string) { m.limits.WithLabelValues(key).Inc() }

// BatchDone records how long a query or pipeline took on the server in slot.
func (m *Metrics) BatchDone(shard int, slot core.Slot, d time.Duration) {
	m.duration[routeOf(slot)].observe(shard, d)
}

// TxLeftStandby counts a transaction that may write, and that has ended on a standby or moves to the primary.
func (m *Metrics) TxLeftStandby(shard int, moved bool) {
	if moved {
		m.balanced[shard].moved.Add(1)
	} else {
		m.balanced[shard].stayed.Add(1)
	}
}

// PoolWaited records how long a session waited for a server connection. loop is the number of its event loop.
func (m *Metrics) PoolWaited(loop int, d time.Duration) { m.poolWait.observe(loop%m.shards, d) }

// Collectors returns the collectors that export the metrics, except Stalls, which concerns the whole process.
func (m *Metrics) Collectors() []prometheus.Collector {
	return []prometheus.Collector{statementCollector{m}, m.limits}
}

// statementCollector sums the sharded counters and histograms at scrape time.
type statementCollector struct {
	metrics *Metrics
}

var (
	statementsTotal = prometheus.NewDesc("pgproxy_statements_total",
		"Statements completed, by backend and by the route taken (primary or standby).", []string{"backend", "route"}, nil)
	statementDuration = prometheus.NewDesc("pgproxy_statement_duration_seconds",
		"Time from sending a simple query or a pipeline up to Sync to a server until its ReadyForQuery.", []string{"route"}, nil)
	balancedTransactions = prometheus.NewDesc("pgproxy_balanced_transactions_total",
		"Read-write transactions that read from a standby (balance.transactions: until_write), by the route on which they ended.", []string{"route"}, nil)
	poolWaits = prometheus.NewDesc("pgproxy_pool_wait_seconds",
		"Time that a session waited in the pool's queue when no idle server connection was immediately available.", nil, nil)
)

// Describe implements prometheus.Collector.
func (c statementCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- statementsTotal
	ch <- statementDuration
	ch <- balancedTransactions
	ch <- poolWaits
}

// Collect implements prometheus.Collector.
func (c statementCollector) Collect(ch chan<- prometheus.Metric) {
	for backend, counters := range *c.metrics.byBackend.Load() {
		sum := counters.Sum()
		for r := range numRoutes {
			ch <- prometheus.MustNewConstMetric(statementsTotal, prometheus.CounterValue, float64(sum.ByRoute(r)), backend, r.String())
		}
	}
	for r := range numRoutes {
		ch <- c.metrics.duration[r].metric(statementDuration, r.String())
	}
	var stayed, moved uint64
	for i := range c.metrics.balanced {
		stayed += c.metrics.balanced[i].stayed.Load()
		moved += c.metrics.balanced[i].moved.Load()
	}
	ch <- prometheus.MustNewConstMetric(balancedTransactions, prometheus.CounterValue, float64(stayed), "standby")
	ch <- prometheus.MustNewConstMetric(balancedTransactions, prometheus.CounterValue, float64(moved), "primary")
	ch <- c.metrics.poolWait.metric(poolWaits)
}
