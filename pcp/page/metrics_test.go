package page

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestMetricsFollowStatus checks that the metrics include the recorded problems, the notes, and the problems
// that only status derives.
func TestMetricsFollowStatus(t *testing.T) {
	f := newFixture(t)
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(f.page.Collector())
	expect := func(want ...string) {
		t.Helper()
		families, err := registry.Gather()
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, family := range families {
			for _, m := range family.GetMetric() {
				words := []string{strings.TrimPrefix(family.GetName(), "pgproxy_")}
				for _, label := range m.GetLabel() {
					words = append(words, strings.Fields(label.GetValue())...)
				}
				got = append(got, fmt.Sprint(strings.Join(words, " "), " ", m.GetGauge().GetValue()))
			}
		}
		want = append([]string{"failover_ready external false 0"}, want...) // The fixture does not manage its servers.
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	expect("writes_available 1")

	f.apply(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h2", Status: cluster.StatusDown})
	f.apply(cluster.Command{Kind: cluster.KindPause, At: time.Now()})
	expect("problem h2 node_down 1", "problem paused 0", "writes_available 0")

	f.apply(cluster.Command{Kind: cluster.KindOutage, At: time.Now()})
	expect("problem h1 writes_fail 1", "problem h2 node_down 1", "problem paused 1", "writes_available 0")

	f.apply(cluster.Command{Kind: cluster.KindPause, Off: true})
	f.apply(cluster.Command{Kind: cluster.KindOutage, Off: true})
	f.cut.Store(true)
	expect("writes_available 0")
}
