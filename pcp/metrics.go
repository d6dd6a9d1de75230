package pcp

import (
	"fmt"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"
)

// metrics holds the Prometheus metrics of this package.
type metrics struct {
	requests *prometheus.CounterVec // labeled by endpoint (verb) and HTTP status
}

func newMetrics(reg prometheus.Registerer) (*metrics, error) {
	m := &metrics{requests: prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "pgproxy_pcp_requests_total",
		Help: "Number of operator API requests, by endpoint (verb) and HTTP status. A streaming request is counted when it ends.",
	}, []string{"verb", "status"})}
	if err := reg.Register(m.requests); err != nil {
		return nil, fmt.Errorf("register pcp metrics: %w", err)
	}
	return m, nil
}

// count counts one request. Callers pass "" as the verb of an unknown endpoint.
func (m *metrics) count(verb string, status int) {
	m.requests.WithLabelValues(verb, strconv.Itoa(status)).Inc()
}
