package failover

import (
	"errors"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// kindExternal is the label value for a primary that was promoted outside of pgproxy.
const kindExternal = "external"

// metrics holds the Prometheus metrics of this package.
type metrics struct {
	failovers                *prometheus.CounterVec
	trouble                  *prometheus.GaugeVec
	silences, silenceSeconds *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer) (*metrics, error) {
	m := &metrics{failovers: prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "pgproxy", Name: "failovers_total",
		Help: "Number of changes of the primary, by kind: failover, switchover or external.",
	}, []string{"kind"}), trouble: prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Namespace: "pgproxy", Name: "backend_trouble",
		Help: "1 if the backend has a problem (for example, it is slow, does not stream or refuses the monitor role), or is a primary that is down or has an outage; otherwise 0.",
	}, []string{"backend"}), silences: prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "pgproxy", Name: "tolerated_silences_total",
		Help: "Number of tolerated silences of each member, by kind: contact, interface or disk.",
	}, []string{"member", "kind"}), silenceSeconds: prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "pgproxy", Name: "tolerated_silence_seconds_total",
		Help: "Total duration of the tolerated silences of each member, by kind.",
	}, []string{"member", "kind"})}
	if err := errors.Join(reg.Register(m.failovers), reg.Register(m.trouble), reg.Register(m.silences), reg.Register(m.silenceSeconds)); err != nil {
		return nil, fmt.Errorf("register metrics of failover: %w", err)
	}
	for _, kind := range []string{kindExternal, cluster.Failover.String(), cluster.Switchover.String()} {
		m.failovers.WithLabelValues(kind) // export the counter with the value 0
	}
	return m, nil
}

// observe updates the backend_trouble gauge from the State.
func (m *metrics) observe(s *cluster.State) {
	m.trouble.Reset()
	for i := range s.Backends {
		b, value := &s.Backends[i], 0.0
		takesWrites := b.Status != cluster.StatusDown && s.Outage == nil
		failingPrimary := b.Name == s.Primary && !takesWrites
		if s.Problem(b.Name) != nil || failingPrimary {
			value = 1
		}
		m.trouble.WithLabelValues(b.Name).Set(value)
	}
}

// countSilences counts the silences that are new in the State now, unless they were recorded before the given start.
func (m *metrics) countSilences(before, now *cluster.State, start time.Time) {
	for _, s := range now.Silences {
		if s.At.After(start) && !before.HasSilence(s) {
			m.silences.WithLabelValues(s.Member, string(s.Kind)).Inc()
			m.silenceSeconds.WithLabelValues(s.Member, string(s.Kind)).Add(s.For.Seconds())
		}
	}
}

// count increments failovers_total if the applied command c made another backend the primary.
func (m *metrics) count(before *cluster.State, c cluster.Command) {
	was := before.LastPrimary()
	if c.Kind != cluster.KindAdoptPrimary || was == "" || was == c.Backend {
		return
	}
	kind := kindExternal
	if before.Operation != nil {
		kind = before.Operation.Kind.String()
	}
	m.failovers.WithLabelValues(kind).Inc()
}
