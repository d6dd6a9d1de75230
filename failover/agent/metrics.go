package agent

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
)

// metrics holds the agent's Prometheus metrics.
type metrics struct {
	steps *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer) (*metrics, error) {
	m := &metrics{steps: prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "pgproxy", Name: "agent_steps_total",
		Help: "Number of steps that the agent has run on the local server, by step and outcome.",
	}, []string{"step", "outcome"})}
	if err := reg.Register(m.steps); err != nil {
		return nil, fmt.Errorf("register metrics of failover/agent: %w", err)
	}
	return m, nil
}

func (m *metrics) count(a plan.Action, err error) {
	outcome := "done"
	if err != nil {
		outcome = "failed"
	}
	m.steps.WithLabelValues(a.String(), outcome).Inc()
}
