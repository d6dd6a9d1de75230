package plan

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestCompare(t *testing.T) {
	var (
		s      *cluster.State
		l      *cluster.Local
		probes map[string]cluster.Observation
	)
	ahead, blind := cluster.Comparison{Ahead: "h2"}, cluster.Comparison{Blind: true}
	for _, c := range []struct {
		name   string
		change func()
		want   cluster.Comparison
	}{
		{"more WAL", func() {}, ahead},
		{"an incomplete record", func() { l.WAL.Low = 100 }, cluster.Comparison{}},
		{"an earlier timeline", func() { l.WAL.Timeline = 1 }, blind},
		{"another history", func() { l.WAL.History = []cluster.Fork{{Timeline: 1, End: 20}} }, blind},
		{"another cluster", func() { l.WAL.SystemID = 8 }, blind},
		{"an unfinished rewind", func() { l.Marker = true }, blind},
		{"to be rebuilt", func() { s.Backends[1].Rebuild = true }, cluster.Comparison{}},
		{"no report yet", func() { l = nil }, cluster.Comparison{Pending: true, Blind: true}},
		{"down", func() { s.Backends[1].Agent, s.Backends[1].Status = "m3", cluster.StatusDown }, blind},
		{"down, and its member is starting", func() { l, s.Backends[1].Status = nil, cluster.StatusDown }, cluster.Comparison{Pending: true, Blind: true}},
		{"only a recorded position", func() { l, s.Marks.Flushed = nil, map[string]cluster.LSN{"h2": 101} }, ahead},
		{"only a probe", func() {
			l, probes["h2"] = nil, cluster.Observation{Ready: true, Role: cluster.RoleStandby, SystemID: 7, Timeline: 2, ReplayLSN: 101}
		}, ahead},
	} {
		s = &cluster.State{Primary: "h1", SystemID: 7, Timeline: 2, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2", Agent: "m2", Status: cluster.StatusUp}}}
		l = &cluster.Local{Backend: "h2", WAL: &cluster.WALExtent{SystemID: 7, Timeline: 2, Low: 101, High: 200}}
		probes = map[string]cluster.Observation{}
		c.change()
		own := &cluster.WALExtent{SystemID: 7, Timeline: 2, History: []cluster.Fork{{Timeline: 1, End: 10}}, Low: 50, High: 100}
		if got := Compare(s, own, cluster.Reports{"m2": {Report: cluster.Report{Local: l}}}, probes); got != c.want {
			t.Errorf("%s: Compare() = %+v, want %+v", c.name, got, c.want)
		}
	}
}
