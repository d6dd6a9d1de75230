package vip

import (
	"errors"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
)

// metrics holds the Prometheus metrics of this package. Their address label is the virtual IP as written in
// the configuration.
type metrics struct {
	held      *prometheus.GaugeVec
	conflicts *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer, all []Config) (*metrics, error) {
	m := &metrics{
		held: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Namespace: "pgproxy", Name: "vip_held",
			Help: "1 if this member holds the virtual IP, otherwise 0.",
		}, []string{"address"}),
		conflicts: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: "pgproxy", Name: "vip_conflicts_total",
			Help: "Number of times that a host outside the cluster claimed the virtual IP.",
		}, []string{"address"}),
	}
	if err := errors.Join(reg.Register(m.held), reg.Register(m.conflicts)); err != nil {
		return nil, fmt.Errorf("register metrics of vip: %w", err)
	}
	for i := range all {
		m.add(all[i].Address)
	}
	return m, nil
}

// add creates the series of an address.
func (m *metrics) add(address string) {
	m.held.WithLabelValues(address)
	m.conflicts.WithLabelValues(address)
}

// remove deletes the series of an address.
func (m *metrics) remove(address string) {
	m.held.DeleteLabelValues(address)
	m.conflicts.DeleteLabelValues(address)
}
