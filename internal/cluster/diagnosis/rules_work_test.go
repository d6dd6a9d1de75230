package diagnosis

import (
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestWorkRules(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(s *cluster.State, h1, h2, h3 *cluster.Local)
		want   string // "" for no finding
	}{
		{"one standby is ready", func(_ *cluster.State, _, h2, _ *cluster.Local) { h2.ReplayTime = time.Hour }, ""},
		{"none is ready", func(_ *cluster.State, _, h2, h3 *cluster.Local) {
			h2.ReplayTime, h3.ReplayTime = time.Hour, time.Minute
		}, "h3 needs about 1m0s"},
		{"one has only just slowed down", func(_ *cluster.State, _, h2, h3 *cluster.Local) {
			h2.ReplayTime, h3.ReplayTime, h3.SlowReplayFor = time.Hour, time.Hour, time.Second
		}, ""},
		{"the ready one has priority 0", func(s *cluster.State, _, h2, _ *cluster.Local) {
			h2.ReplayTime, s.Backends[2].Preference.Rank = time.Minute, -1
		}, "h2 needs about 1m0s"},
		{"a long switchover advances", func(s *cluster.State, h1, _, _ *cluster.Local) {
			s.Operation, h1.Work = &cluster.Operation{Kind: cluster.Switchover, Old: "h1"}, cluster.Work{Kind: cluster.WorkCheckpoint, Idle: time.Second}
		}, ""},
		{"a checkpoint stalls", func(_ *cluster.State, h1, _, _ *cluster.Local) {
			h1.Work = cluster.Work{Kind: cluster.WorkCheckpoint, Idle: time.Minute}
		}, "the checkpoint has stopped making progress"},
		{"a working standby has an xmin", func(_ *cluster.State, h1, _, _ *cluster.Local) { h1.VacuumHeld = []cluster.VacuumHold{{Backend: "h2"}} }, ""},
		{"a delayed standby has copied the feedback", func(_ *cluster.State, h1, h2, _ *cluster.Local) {
			h1.Settings, h1.MoreSettings = cluster.Values{}, cluster.Values{"hot_standby_feedback": "on"}
			h2.Settings, h2.MoreSettings, h2.Delayed = h1.Settings, h1.MoreSettings, true
		}, "this delayed standby holds back vacuum"},
		{"it has turned the feedback off", func(_ *cluster.State, h1, h2, _ *cluster.Local) {
			h1.Settings, h1.MoreSettings = cluster.Values{}, cluster.Values{"hot_standby_feedback": "on"}
			h2.Settings, h2.MoreSettings, h2.Delayed = h1.Settings, cluster.Values{}, true
		}, ""},
		{"an absent standby has an xmin", func(s *cluster.State, h1, _, _ *cluster.Local) {
			s.Backends[1].Status, h1.VacuumHeld = cluster.StatusDown, []cluster.VacuumHold{{Backend: "h2"}}
		}, "the server is down; its slot holds back vacuum"},
	} {
		s := Snapshot{Now: testStart, Managed: true, PauseLimit: 30 * time.Second, Reports: cluster.Reports{}, State: &cluster.State{Primary: "h1", Timeline: 1}}
		for _, name := range []string{"h1", "h2", "h3"} {
			s.State.Backends = append(s.State.Backends, cluster.Backend{Name: name, Agent: name, Status: cluster.StatusUp, Role: cluster.RoleStandby})
			s.Reports[name] = cluster.Reported{At: testStart, Report: cluster.Report{Local: &cluster.Local{Backend: name, Server: cluster.ServerStandby, Timeline: 1, SlowReplayFor: time.Minute}}}
		}
		s.State.Backends[0].Role, s.Reports["h1"].Local.Server = cluster.RolePrimary, cluster.ServerPrimary
		tt.change(s.State, s.Reports["h1"].Local, s.Reports["h2"].Local, s.Reports["h3"].Local)
		got := ""
		for _, f := range Find(s) {
			got += f.Text
		}
		if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestLaggingStandbys(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(s *cluster.State, b *cluster.Backend, l *cluster.Local)
		want   int
	}{
		{"with an agent", func(*cluster.State, *cluster.Backend, *cluster.Local) {}, 1},
		{"delayed", func(_ *cluster.State, _ *cluster.Backend, l *cluster.Local) { l.Delayed = true }, 0},
		{"no agent", func(_ *cluster.State, b *cluster.Backend, _ *cluster.Local) { b.Agent, b.Weight = "", 1 }, 1},
		{"no agent and no weight", func(_ *cluster.State, b *cluster.Backend, _ *cluster.Local) { b.Agent = "" }, 0},
		{"detached", func(_ *cluster.State, b *cluster.Backend, _ *cluster.Local) { b.Status = cluster.StatusDetached }, 0},
		{"stuck", func(s *cluster.State, _ *cluster.Backend, _ *cluster.Local) {
			s.Problems = []cluster.Problem{{Kind: cluster.ProblemNotReplaying, Backend: "h2"}}
		}, 0},
	} {
		state := &cluster.State{Primary: "h1", Backends: []cluster.Backend{
			{Name: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary, Weight: 1},
			{Name: "h2", Status: cluster.StatusUp, Role: cluster.RoleStandby, Agent: "h2"},
		}}
		local := &cluster.Local{Backend: "h2"}
		tt.change(state, &state.Backends[1], local)
		reports := cluster.Reports{"h2": {At: testStart, Report: cluster.Report{Local: local}}}
		if got := laggingStandbys(&Snapshot{Now: testStart, State: state, Reports: reports, Lagging: map[string]time.Time{"h2": testStart}}); len(got) != tt.want {
			t.Errorf("%s: got %v, want %d findings", tt.name, got, tt.want)
		}
	}
}
