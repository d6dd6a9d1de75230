package page

import (
	"context"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/pcp"
)

var (
	problemMetric = prometheus.NewDesc("pgproxy_problem",
		"1 for each problem that pgproxy status reports, and 0 for each note, which needs no action. Labeled by kind and by the affected server or member.",
		[]string{"kind", "backend", "member"}, nil)
	writesMetric = prometheus.NewDesc("pgproxy_writes_available",
		"1 if clients can write. 0 during an outage or a pause, or if writes through this member fail.", nil, nil)
	slotActiveMetric = prometheus.NewDesc("pgproxy_logical_slot_active",
		"1 if a consumer is connected to the logical slot on the primary.", []string{"slot"}, nil)
	slotRetainedMetric = prometheus.NewDesc("pgproxy_logical_slot_retained_bytes",
		"WAL that the primary keeps for the logical slot.", []string{"slot"}, nil)
	slotCopiesMetric = prometheus.NewDesc("pgproxy_logical_slot_ready_copies",
		"Number of servers that have a ready copy of the logical slot.", []string{"slot"}, nil)
	replayMetric = prometheus.NewDesc("pgproxy_backend_replay_estimate_seconds",
		"Estimated time that a standby with an agent needs to replay the WAL that it has received. Its promotion would take that long.", []string{"backend"}, nil)
	failoverMetric = prometheus.NewDesc("pgproxy_failover_ready",
		"1 if a failover would work now, and 0 otherwise. The labels have the answer (yes, partly, no, unknown or external), the server that would take over, and whether commits could be lost.",
		[]string{"answer", "to", "may_lose_commits"}, nil)
	failoverCheckedMetric = prometheus.NewDesc("pgproxy_failover_checked_timestamp_seconds",
		"Time of the last check of the server that would take over in a failover.", nil, nil)
	siteMetric = prometheus.NewDesc("pgproxy_site_info",
		"1 for each member and each server of a cluster with sites, labeled by its site.", []string{"site", "member", "backend"}, nil)
	siteLossMetric = prometheus.NewDesc("pgproxy_site_loss",
		"1 for what the loss of the site would cost now (nothing, command or commits), and 0 for the other costs.", []string{"site", "cost"}, nil)
)

// Collector returns the metrics that mirror pgproxy status. Each scrape queries the leader, so the collector
// must not be registered with Deps.Metrics, which the page reads every second.
func (p *Page) Collector() prometheus.Collector { return statusCollector{p} }

type statusCollector struct{ page *Page }

// Describe implements prometheus.Collector.
func (statusCollector) Describe(all chan<- *prometheus.Desc) {
	all <- problemMetric
	all <- writesMetric
	all <- slotActiveMetric
	all <- slotRetainedMetric
	all <- slotCopiesMetric
	all <- replayMetric
	all <- failoverMetric
	all <- failoverCheckedMetric
	all <- siteMetric
	all <- siteLossMetric
}

// Collect implements prometheus.Collector.
func (c statusCollector) Collect(all chan<- prometheus.Metric) {
	operator := &c.page.public
	if !operator.HasNoBackends() && !operator.ServesOnlyReads() {
		all <- prometheus.MustNewConstMetric(writesMetric, prometheus.GaugeValue, gauge(operator.WritesAvailable()))
	}

	type series struct{ kind, backend, member string }
	problems := make(map[series]bool) // several problems can share a series
	// A member without a majority still exports its last known problems.
	status := operator.Status(context.Background())
	for _, p := range status.Problems {
		problems[series{p.Kind, p.Node, p.Member}] = !p.Note
	}
	for s, problem := range problems {
		all <- prometheus.MustNewConstMetric(problemMetric, prometheus.GaugeValue, gauge(problem), s.kind, s.backend, s.member)
	}
	for _, s := range status.Slots {
		if s.State != pcp.SlotLost {
			all <- prometheus.MustNewConstMetric(slotActiveMetric, prometheus.GaugeValue, gauge(s.Consumer != ""), s.Name)
			all <- prometheus.MustNewConstMetric(slotRetainedMetric, prometheus.GaugeValue, float64(s.RetainedBytes), s.Name)
			all <- prometheus.MustNewConstMetric(slotCopiesMetric, prometheus.GaugeValue, float64(len(s.Copies)), s.Name)
		}
	}
	for backend, seconds := range status.Replay {
		all <- prometheus.MustNewConstMetric(replayMetric, prometheus.GaugeValue, seconds, backend)
	}
	if c := status.FailoverCheck; c != nil {
		all <- prometheus.MustNewConstMetric(failoverMetric, prometheus.GaugeValue, gauge(c.Answer == "yes"), c.Answer, c.To, strconv.FormatBool(c.MayLoseCommits))
		if c.Checked != nil {
			all <- prometheus.MustNewConstMetric(failoverCheckedMetric, prometheus.GaugeValue, float64(c.Checked.Unix()))
		}
	}
	collectSites(all, status)
}

func collectSites(all chan<- prometheus.Metric, status pcp.Status) {
	sites := make(map[string]string) // A member that is being replaced can be listed twice.
	for _, m := range status.Watchdog.Members {
		sites[m.Name] = m.Site
	}
	for member, site := range sites {
		if site != "" {
			all <- prometheus.MustNewConstMetric(siteMetric, prometheus.GaugeValue, 1, site, member, "")
		}
	}
	for _, n := range status.Nodes {
		if n.Site != "" {
			all <- prometheus.MustNewConstMetric(siteMetric, prometheus.GaugeValue, 1, n.Site, "", n.Name)
		}
	}
	for _, s := range status.Sites {
		for _, cost := range pcp.SiteLosses() {
			all <- prometheus.MustNewConstMetric(siteLossMetric, prometheus.GaugeValue, gauge(s.Loss == cost), s.Name, cost)
		}
	}
}

func gauge(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
