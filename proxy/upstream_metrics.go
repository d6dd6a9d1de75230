package proxy

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// registerMetrics registers the statement, connection and limit metrics of u with reg.
func registerMetrics(reg prometheus.Registerer, u *Upstream) error {
	held := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pgproxy_held_clients",
		Help: "Sessions that are waiting for a primary to become available.",
	}, func() float64 { return float64(u.cluster.Pools.AwaitingPrimary()) })
	for _, c := range append(u.cluster.Metrics.Collectors(), held, u.cluster.Cancels.Outcomes, connectionCollector{u}) {
		if err := reg.Register(c); err != nil {
			return fmt.Errorf("register metrics of proxy: %w", err)
		}
	}
	return nil
}

// UserMetrics returns the collector of the metrics by database and user. It is not registered with the other metrics,
// because not every reader may see those names.
func (u *Upstream) UserMetrics() prometheus.Collector {
	return u.cluster.Metrics.Users.Collector(func() map[*stats.User]int {
		waiting := make(map[*stats.User]int)
		for _, s := range u.all() {
			if s.waitingSince() != 0 {
				waiting[s.env.user]++
			}
		}
		return waiting
	})
}

// connectionCollector counts connections at scrape time, so that these gauges add no work to the path of a
// statement.
type connectionCollector struct {
	upstream *Upstream
}

var (
	clientConnections = prometheus.NewDesc("pgproxy_client_connections",
		"Client connections, by state (active: running a statement; idle in transaction; idle; starting: not authenticated yet).",
		[]string{"state"}, nil)
	serverConnections = prometheus.NewDesc("pgproxy_server_connections",
		"Server connections, by backend and state (used: held by a session; idle: in the pool; cleaning: being reset for the next session; opening: logging in).",
		[]string{"backend", "state"}, nil)
	serverLogins = prometheus.NewDesc("pgproxy_server_logins_total",
		"Server connections opened for clients, by reason. The reason is demand if the pool needed an additional connection. For a replacement connection, the reason tells why the old one was closed.", []string{"reason"}, nil)
	pinnedSessions = prometheus.NewDesc("pgproxy_pinned_sessions",
		"Sessions in transaction mode that keep their connection to the primary between transactions, by reason. A session can have several reasons.",
		[]string{"reason"}, nil)
	prepareReads = prometheus.NewDesc("pgproxy_prepare_reads_total",
		"Reads to which pool.prepare or pool.prepare_by_key applied, by how they ran (prepared; unnamed: as the client sent them; again: as the client sent them, after the prepared statement had failed).",
		[]string{"run"}, nil)
	replacedConstants = prometheus.NewDesc("pgproxy_prepare_constants_total",
		"Constants of simple queries that ran as parameters of a prepared statement (pool.prepare_by_key, or constants in pool.prepare).", nil, nil)
	unopenedTransactions = prometheus.NewDesc("pgproxy_unopened_transactions_total",
		"Transactions that ended without having begun on any server (balance.transactions: until_write).", nil, nil)
	readRoutes = prometheus.NewDesc("pgproxy_reads_total",
		"Reads, by the reason for their route that pgproxy routing shows. Every reason except standby means the primary.", []string{"reason"}, nil)
	readPreparation = prometheus.NewDesc("pgproxy_read_preparation_total",
		"Reads, by the reason for their preparation that pgproxy routing shows. Only client and pgproxy mean a prepared statement.", []string{"reason"}, nil)
)

// Describe implements prometheus.Collector.
func (c connectionCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- clientConnections
	ch <- serverConnections
	ch <- pinnedSessions
	ch <- serverLogins
	ch <- prepareReads
	ch <- replacedConstants
	ch <- unopenedTransactions
	ch <- readRoutes
	ch <- readPreparation
}

// Collect implements prometheus.Collector.
func (c connectionCollector) Collect(ch chan<- prometheus.Metric) {
	u := c.upstream
	states := make(map[string]int)
	if u.name == MainCluster { // a client has no cluster before it has sent its startup packet
		states["starting"] = u.server.admitter.Starting()
	}
	for state := stateIdle; state <= stateInTransaction; state++ {
		states[state.String()] = 0
	}
	states[stateIdle.String()] = len(u.consoleClients())
	pinned := make(map[string]int)
	for _, s := range u.all() {
		states[s.state.Load().String()]++
		_, _, pins := s.serversAndPins()
		for _, p := range pins {
			pinned[p.Reason]++
		}
	}
	for _, p := range core.AllPins {
		ch <- prometheus.MustNewConstMetric(pinnedSessions, prometheus.GaugeValue, float64(pinned[p.Reason]), p.Reason)
	}
	for state, n := range states {
		ch <- prometheus.MustNewConstMetric(clientConnections, prometheus.GaugeValue, float64(n), state)
	}
	for r, n := range u.cluster.Pools.Logins() {
		ch <- prometheus.MustNewConstMetric(serverLogins, prometheus.CounterValue, float64(n), pool.LoginReason(r).String())
	}
	u.collectReads(ch)
	counted := u.cluster.Pools.Counts()
	for _, b := range u.cluster.State().Backends {
		for i, n := range counted[b.Name] {
			ch <- prometheus.MustNewConstMetric(serverConnections, prometheus.GaugeValue, float64(n), b.Name, pool.States[i])
		}
	}
}

// collectReads exports the counters of reads, summed over all databases.
func (u *Upstream) collectReads(ch chan<- prometheus.Metric) {
	var sum stats.DatabaseTotals
	for _, d := range u.cluster.Databases() {
		t, _ := d.Stats.Report()
		for i, n := range t {
			sum[i] += n
		}
	}
	for r := range routing.All {
		desc := readPreparation
		if r.OfRoute() {
			desc = readRoutes
		}
		ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(sum[stats.Reads(r)]), r.String())
	}
	for run, n := range map[string]uint64{"prepared": sum[stats.PreparedReads], "unnamed": sum[stats.UnnamedReads], "again": sum[stats.RetriedReads]} {
		ch <- prometheus.MustNewConstMetric(prepareReads, prometheus.CounterValue, float64(n), run)
	}
	ch <- prometheus.MustNewConstMetric(replacedConstants, prometheus.CounterValue, float64(sum[stats.ReplacedConstants]))
	ch <- prometheus.MustNewConstMetric(unopenedTransactions, prometheus.CounterValue, float64(sum[stats.UnopenedTransactions]))
}
