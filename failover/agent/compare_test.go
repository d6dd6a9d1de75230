package agent

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestComparisonAwaitsALateStandby starts the agent of a primary whose only standby is recorded as down, and whose
// member has not reported yet.
func TestComparisonAwaitsALateStandby(t *testing.T) {
	t.Parallel()
	data := pgtest.StartCluster(t, pgtest.Options{}).Primary().DataDir
	own, err := readWALExtent(data, 0)
	if err != nil {
		t.Fatal(err)
	}
	s := &cluster.State{Primary: "h1", SystemID: own.SystemID, Timeline: own.Timeline, Backends: []cluster.Backend{
		{Name: "h1", Agent: "h1"}, {Name: "h2", Agent: "h2", Status: cluster.StatusDown},
	}}
	later := *own
	later.Low, later.High = own.High+1<<24, own.High+1<<24

	for _, c := range []struct {
		name    string
		standby *cluster.Local // the report that arrives after the first comparison, or nil
		want    cluster.Comparison
	}{
		{"it has more WAL", &cluster.Local{Backend: "h2", WAL: &later}, cluster.Comparison{Ahead: "h2"}},
		{"it never reports", nil, cluster.Comparison{Blind: true}},
	} {
		reports := cluster.Reports{"h1": {}}
		comparer := &walComparer{a: assemble(Config{DataDirectory: data, BinDirectory: binaries(t).Dir, Timeout: time.Minute}, Deps{
			Backend: "h1", Managed: true, Nudge: func() {},
			State:        func() *cluster.State { return s },
			Reports:      func(context.Context) (map[string]cluster.Reported, error) { return reports, nil },
			Observations: func() map[string]cluster.Observation { return nil },
		}, t.TempDir())}
		if err := comparer.compare(t.Context()); !errors.Is(err, errComparisonPending) {
			t.Errorf("%s: the first comparison returned %v, want %v", c.name, err, errComparisonPending)
		}
		if c.standby != nil {
			reports["h2"] = cluster.Reported{Report: cluster.Report{Local: c.standby}}
		} else {
			comparer.mu.began = time.Now().Add(-compareWait)
		}
		if err := comparer.compare(t.Context()); err != nil || comparer.current() != c.want {
			t.Errorf("%s: the second comparison returned %+v and %v, want %+v and no error", c.name, comparer.current(), err, c.want)
		}
	}
}
