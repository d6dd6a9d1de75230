package proxy

import (
	"maps"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// metrics holds the Prometheus metrics of the data path and the counters for the SHOW commands.
type metrics struct {
	shards   int                  // number of shards of each counter and histogram
	duration [numRoutes]histogram // statement durations
	poolWait histogram
	stalls   prometheus.Counter
	limits   *prometheus.CounterVec // exceeded limits, labeled by configuration key

	// byBackend holds the counters of every backend that was ever configured. Entries are never removed, so
	// sessions can cache pointers to them.
	byBackend atomic.Pointer[map[string]backendCounters]
	adding    sync.Mutex // serializes updates of byBackend
}

func newMetrics() *metrics {
	m := &metrics{
		shards: runtime.GOMAXPROCS(0),
		stalls: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pgproxy_event_loop_stalls_total",
			Help: "Event loop iterations that used a second of CPU time or more, while the other clients of the loop waited.",
		}),
		limits: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pgproxy_limits_exceeded_total",
			Help: "Clients refused, statements canceled and sessions ended because of a limit, by the configuration key of the limit.",
		}, []string{"limit"}),
	}
	m.poolWait = make(histogram, m.shards)
	for r := range m.duration {
		m.duration[r] = make(histogram, m.shards)
	}
	m.byBackend.Store(&map[string]backendCounters{})
	return m
}

// configure creates the counters of any backends that have none yet.
func (m *metrics) configure(backends []cluster.Backend) {
	for i := range backends {
		m.forBackend(backends[i].Name)
	}
}

// forBackend returns the counters of a backend, creating them if necessary.
func (m *metrics) forBackend(backend string) backendCounters {
	if c := (*m.byBackend.Load())[backend]; c != nil {
		return c
	}
	m.adding.Lock()
	defer m.adding.Unlock()
	all := maps.Clone(*m.byBackend.Load())
	if all[backend] == nil {
		all[backend] = make(backendCounters, m.shards)
		m.byBackend.Store(&all)
	}
	return all[backend]
}

func (m *metrics) countLimitExceeded(limit limitKey) { m.limits.WithLabelValues(string(limit)).Inc() }

// statementCollector sums the sharded counters and histograms at scrape time.
type statementCollector struct {
	metrics *metrics
}

var (
	statementsTotal = prometheus.NewDesc("pgproxy_statements_total",
		"Statements completed, by backend and by the route taken (primary or standby).", []string{"backend", "route"}, nil)
	statementDuration = prometheus.NewDesc("pgproxy_statement_duration_seconds",
		"Time from sending a simple query or a pipeline up to Sync to a server until its ReadyForQuery.", []string{"route"}, nil)
	poolWaits = prometheus.NewDesc("pgproxy_pool_wait_seconds",
		"Time that a session waited in the pool's queue when no idle server connection was immediately available.", nil, nil)
)

// Describe implements prometheus.Collector.
func (c statementCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- statementsTotal
	ch <- statementDuration
	ch <- poolWaits
}

// Collect implements prometheus.Collector.
func (c statementCollector) Collect(ch chan<- prometheus.Metric) {
	for backend, counters := range *c.metrics.byBackend.Load() {
		sum := counters.sum()
		for r := range numRoutes {
			ch <- prometheus.MustNewConstMetric(statementsTotal, prometheus.CounterValue, float64(sum.byRoute(r)), backend, r.String())
		}
	}
	for r := range numRoutes {
		ch <- c.metrics.duration[r].metric(statementDuration, r.String())
	}
	ch <- c.metrics.poolWait.metric(poolWaits)
}
