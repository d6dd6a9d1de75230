package member

import (
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/logqueue"
)

// loopMetrics begins the names of the event loops' metrics. They cover all clusters, although the proxy server
// registers them together with the metrics of main.
const loopMetrics = "pgproxy_event_loop"

// newRegistry returns the registry for the metrics of the process.
func newRegistry(reloadSuccess prometheus.Gauge) *prometheus.Registry {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), reloadSuccess)
	return registry
}

func newReloadSuccess() prometheus.Gauge {
	g := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "pgproxy_config_reload_success", Help: "1 if the last load of the configuration file succeeded, 0 if it failed.",
	})
	g.Set(1)
	return g
}

func registerLogMetrics(registry prometheus.Registerer, queue *logqueue.Queue) {
	counter := func(about string, value func() float64) prometheus.Collector {
		return prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "pgproxy_log_dropped_lines_total", Help: "Log lines that were dropped because the log output was too slow or had failed.",
			ConstLabels: prometheus.Labels{"about": about},
		}, value)
	}
	registry.MustRegister(
		counter("client", func() float64 { n, _ := queue.Dropped(); return float64(n) }),
		counter("other", func() float64 { _, n := queue.Dropped(); return float64(n) }),
	)
}

// Gather implements prometheus.Gatherer for a request to /metrics without the token.
func (m *member) Gather() ([]*dto.MetricFamily, error) { return m.gather(m.running().Metrics.ByUser) }

// gatherAll is Gather for a request with the token.
func (m *member) gatherAll() ([]*dto.MetricFamily, error) { return m.gather(true) }

// gather returns the metrics, including those by database and user if byUser is true. The metrics of a cluster have the
// label cluster if the configuration has a clusters section. The label is added here because a reload can add that section.
func (m *member) gather(byUser bool) ([]*dto.MetricFamily, error) {
	all := prometheus.Gatherers{m.registry}
	for _, s := range append(m.clusters.stacks(), m.main) {
		var own prometheus.Gatherer = prometheus.Gatherers{s.registry, s.statusRegistry}
		if byUser {
			own = prometheus.Gatherers{s.registry, s.statusRegistry, s.userRegistry}
		}
		if s != m.main || len(m.running().Clusters) > 0 {
			own = withClusterLabel(own, s.name)
		}
		all = append(all, own)
	}
	return all.Gather()
}

func withClusterLabel(metrics prometheus.Gatherer, name string) prometheus.Gatherer {
	key := "cluster"
	label := &dto.LabelPair{Name: &key, Value: &name}
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		families, err := metrics.Gather()
		for _, family := range families {
			if strings.HasPrefix(family.GetName(), loopMetrics) {
				continue
			}
			for _, metric := range family.GetMetric() {
				// Copy the labels, because a collector returns the same slice each time.
				metric.Label = append(slices.Clip(metric.GetLabel()), label)
			}
		}
		return families, err
	})
}
