package watchdog

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
)

// metrics holds the Prometheus metrics of this package.
type metrics struct {
	leader, quorum prometheus.GaugeFunc
	rounds         *prometheus.CounterVec
	authFailures   prometheus.Counter
}

func newMetrics(reg prometheus.Registerer, leads, quorum func() bool) (*metrics, error) {
	gauge := func(name, help string, is func() bool) prometheus.GaugeFunc {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Namespace: "pgproxy", Name: name, Help: help}, func() float64 {
			if is() {
				return 1
			}
			return 0
		})
	}
	m := &metrics{
		leader: gauge("watchdog_leader", "1 if this member is the leader, otherwise 0.", leads),
		quorum: gauge("watchdog_quorum", "1 if a majority of the members is connected, otherwise 0.", quorum),
		rounds: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: "pgproxy", Name: "watchdog_rounds_total",
			Help: "Quorum rounds that this member ran as the leader, by whether a majority confirmed its leadership.",
		}, []string{"result"}),
		authFailures: prometheus.NewCounter(prometheus.CounterOpts{
			Namespace: "pgproxy", Name: "watchdog_strangers_total",
			Help: "Connections to the watchdog port that were refused because the peer did not have the shared secret.",
		}),
	}
	m.rounds.WithLabelValues(roundConfirmed) // export both series from the start, with value 0
	m.rounds.WithLabelValues(roundRefused)
	for _, c := range []prometheus.Collector{m.leader, m.quorum, m.rounds, m.authFailures} {
		if err := reg.Register(c); err != nil {
			return nil, fmt.Errorf("register metrics of watchdog: %w", err)
		}
	}
	return m, nil
}

// These are the values of the result label of watchdog_rounds_total.
const (
	roundConfirmed = "confirmed"
	roundRefused   = "refused"
)
