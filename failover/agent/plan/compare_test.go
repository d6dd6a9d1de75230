package plan

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestCompare(t *testing.T) {
	var (
		s      *cluster.State
		own    *cluster.WALExtent
		l      *cluster.Local
		probes map[string]cluster.Observation
	)
	ahead, blind := cluster.Comparison{Ahead: "h2"}, cluster.Comparison{Blind: true}
	probe := func(role cluster.Role, timeline uint32) {
		l, probes["h2"] = nil, cluster.Observation{Ready: true, Role: role, SystemID: 7, Timeline: timeline, ReplayLSN: 101}
	}
	downWithoutWAL := func(server cluster.ServerState) {
		l.WAL, l.Server, s.Backends[1].Status = nil, server, cluster.StatusDown
	}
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
		{"down, and not inspected yet", func() { downWithoutWAL(cluster.ServerUnknown) }, cluster.Comparison{Pending: true, Blind: true}},
		{"down, and its data is missing", func() { downWithoutWAL(cluster.ServerMissing) }, blind},
		{"only a probe", func() { probe(cluster.RoleStandby, 2) }, ahead},
		{"a probe of a second primary", func() { probe(cluster.RolePrimary, 2) }, blind},
		{"a probe on an earlier timeline", func() { probe(cluster.RoleStandby, 1) }, blind},
		{"a probe of a backend that is down", func() { probe(cluster.RoleStandby, 2); s.Backends[1].Status = cluster.StatusDown }, blind},
		{"the primary has the data of another cluster", func() { own.SystemID = 8 }, cluster.Comparison{}},
		{"the primary is on a newer timeline", func() { own.Timeline = 3 }, cluster.Comparison{}},
		{"the primary is back on an earlier timeline", func() { own.Timeline, own.History = 1, nil }, ahead},
		{"another history than the recorded one", func() {
			s.History, l.WAL.History = own.History, []cluster.Fork{{Timeline: 1, End: 20}}
			own.Timeline, own.History = 1, nil
		}, blind},
	} {
		s = &cluster.State{Primary: "h1", SystemID: 7, Timeline: 2, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2", Agent: "m2", Status: cluster.StatusUp}}}
		l = &cluster.Local{Backend: "h2", WAL: &cluster.WALExtent{SystemID: 7, Timeline: 2, Low: 101, High: 200}}
		probes = map[string]cluster.Observation{}
		own = &cluster.WALExtent{SystemID: 7, Timeline: 2, History: []cluster.Fork{{Timeline: 1, End: 10}}, Low: 50, High: 100}
		c.change()
		if got := Compare(s, own, cluster.Reports{"m2": {Report: cluster.Report{Local: l}}}, probes); got != c.want {
			t.Errorf("%s: Compare() = %+v, want %+v", c.name, got, c.want)
		}
	}
}

// TestPrimaryWithLostWALMustNotRun checks that such a server is killed if it can write WAL, and is never started.
func TestPrimaryWithLostWALMustNotRun(t *testing.T) {
	state := &cluster.State{Primary: "h1", SystemID: 7, Timeline: 2, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}}}
	for name, c := range map[string]struct {
		server Server
		want   Action
	}{
		"it runs":                {Server{State: cluster.ServerPrimary}, ActionKill},
		"it starts as a primary": {Server{State: cluster.ServerStarting}, ActionKill},
		"it starts as a standby": {Server{State: cluster.ServerStarting, StandbySignal: true}, ActionNone},
		"it is stopped":          {Server{State: cluster.ServerStopped}, ActionNone},
	} {
		c.server.SystemID, c.server.Timeline = 7, 2
		s := Next(View{Backend: "h1", State: state, Server: c.server, LostWAL: true, Managed: true, FenceAfter: time.Minute})
		if s.Action != c.want || (s.Trouble != "") != (c.want == ActionNone) {
			t.Errorf("%s: Next() = %q with the trouble %q, want %s, and trouble only without an action", name, s, s.Trouble, c.want)
		}
	}
}
