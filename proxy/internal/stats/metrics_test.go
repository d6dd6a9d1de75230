package stats

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/core"
)

// exposed returns one line for each series of the named metric that has a value.
func exposed(t *testing.T, reg *prometheus.Registry, name string) (lines []string) {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() != name {
			continue
		}
		for _, m := range f.GetMetric() {
			var b strings.Builder
			for _, l := range m.GetLabel() {
				fmt.Fprintf(&b, "%s=%s ", l.GetName(), l.GetValue())
			}
			if h := m.GetHistogram(); h != nil {
				for _, bucket := range h.GetBucket() {
					fmt.Fprintf(&b, "%g:%d ", bucket.GetUpperBound(), bucket.GetCumulativeCount())
				}
				fmt.Fprintf(&b, "count:%d sum:%.9f", h.GetSampleCount(), h.GetSampleSum())
			} else {
				fmt.Fprintf(&b, "%g", m.GetCounter().GetValue())
			}
			lines = append(lines, b.String())
		}
	}
	return lines
}

// TestStatementsAreCounted checks the totals after sessions on all shards have counted concurrently.
func TestStatementsAreCounted(t *testing.T) {
	m, reg := New(), prometheus.NewRegistry()
	reg.MustRegister(statementCollector{m})
	m.Configure([]cluster.Backend{{Name: "h1"}, {Name: "h2"}, {Name: "idle"}})
	const sessions, each = 8, 1000
	var wg sync.WaitGroup
	for i := range sessions {
		wg.Go(func() {
			shard := i % m.shards
			primary, standby := &m.ForBackend("h1")[shard], &m.ForBackend("h2")[shard]
			for range each {
				primary.Completed(core.Primary, []byte("INSERT 0 1"))
				primary.Completed(core.Primary, []byte("COMMIT"))
				primary.Failed(false)
				standby.Completed(core.Standby, []byte("SELECT 3"))
				m.ForBackend("added")[shard].Failed(true)
				m.duration[Standby].observe(shard, time.Millisecond)
				m.TxLeftStandby(shard, i < 3)
			}
		})
	}
	wg.Wait()
	want := []string{
		"backend=added route=primary 0", "backend=added route=standby 0",
		"backend=h1 route=primary 16000", "backend=h1 route=standby 0",
		"backend=h2 route=primary 0", "backend=h2 route=standby 8000",
		"backend=idle route=primary 0", "backend=idle route=standby 0",
	}
	if got := exposed(t, reg, "pgproxy_statements_total"); !slices.Equal(got, want) {
		t.Errorf("statements %q, want %q", got, want)
	}
	want = []string{
		"route=primary 0.0001:0 0.0004:0 0.0016:0 0.0064:0 0.0256:0 0.1024:0 0.4096:0 1.6384:0 6.5536:0 26.2144:0 count:0 sum:0.000000000",
		"route=standby 0.0001:0 0.0004:0 0.0016:8000 0.0064:8000 0.0256:8000 0.1024:8000 0.4096:8000 1.6384:8000 6.5536:8000 26.2144:8000 count:8000 sum:8.000000000",
	}
	if got := exposed(t, reg, "pgproxy_statement_duration_seconds"); !slices.Equal(got, want) {
		t.Errorf("durations %q, want %q", got, want)
	}
	want = []string{"route=primary 3000", "route=standby 5000"}
	if got := exposed(t, reg, "pgproxy_balanced_transactions_total"); !slices.Equal(got, want) {
		t.Errorf("transactions %q, want %q", got, want)
	}
	sum := m.ForBackend("h1").Sum()
	if sum.ByKind(Insert) != 8000 || sum.ByKind(Other) != 8000 || sum.Errors != 8000 || sum.Fatals != 0 {
		t.Errorf("h1: %+v", sum)
	}
	if sum := m.ForBackend("added").Sum(); sum.Fatals != 8000 || sum.Errors != 0 {
		t.Errorf("added: %+v", sum)
	}
}

// TestHistogramIsPrometheuss checks that histogram yields the same metric as the Prometheus library's
// histogram, including for values on and above the bucket bounds.
func TestHistogramIsPrometheuss(t *testing.T) {
	m, reg, theirs := New(), prometheus.NewRegistry(), prometheus.NewRegistry()
	reg.MustRegister(statementCollector{m})
	model := prometheus.NewHistogram(prometheus.HistogramOpts{
		Name: "pgproxy_pool_wait_seconds", Buckets: prometheus.ExponentialBuckets(0.0001, 4, 10),
	})
	theirs.MustRegister(model)
	observe := func(d time.Duration) {
		m.PoolWaited(int(d%64), d)
		model.Observe(d.Seconds())
	}
	for bound := 100 * time.Microsecond; bound < time.Minute; bound *= 2 {
		observe(bound - 1)
		observe(bound)
		observe(bound + 1)
	}
	observe(0)
	observe(time.Hour)
	got, want := exposed(t, reg, "pgproxy_pool_wait_seconds"), exposed(t, theirs, "pgproxy_pool_wait_seconds")
	if !slices.Equal(got, want) {
		t.Errorf("\n%q, the library\n%q", got, want)
	}
}

func TestKindOf(t *testing.T) {
	tags := map[string]Kind{
		"SELECT 1": Select, "INSERT 0 1": Insert, "UPDATE 3": Update, "DELETE 0": Delete,
		"CREATE TABLE": DDL, "REFRESH MATERIALIZED VIEW": DDL, "BEGIN": Other, "": Other, "SELECTED": Other,
	}
	for _, tag := range slices.Sorted(maps.Keys(tags)) {
		if got := kindOf([]byte(tag)); got != tags[tag] {
			t.Errorf("%q: %d, want %d", tag, got, tags[tag])
		}
	}
}

// BenchmarkCounting measures the cost of counting one transaction. Run it with -cpu 1,2 to see the contention
// with another session.
func BenchmarkCounting(b *testing.B) {
	m := New()
	m.Configure([]cluster.Backend{{Name: "h1"}})
	var mu sync.Mutex
	sessions := 0
	tag := []byte("SELECT 1")
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		mu.Lock()
		shard := sessions % m.shards
		sessions++
		mu.Unlock()
		counters := &m.ForBackend("h1")[shard]
		for d := time.Duration(0); pb.Next(); d = (d + 1000) % math.MaxInt32 {
			counters.Completed(core.Standby, tag)
			m.duration[Standby].observe(shard, d)
		}
	})
}
