package takeover

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestCompareServers(t *testing.T) {
	type probes = map[string]cluster.Observation
	standby := func(timeline uint32, end cluster.LSN) cluster.Observation {
		return cluster.Observation{Alive: true, Ready: true, Role: cluster.RoleStandby, SystemID: 7, Timeline: timeline, LSN: end}
	}
	primary, foreign := standby(2, 500), standby(2, 900)
	primary.Role, foreign.SystemID = cluster.RolePrimary, 8
	restarted := standby(2, 200)
	restarted.EndUnknown = true
	starting := cluster.Observation{Alive: true, Err: errors.New("starting up")}
	unready := primary
	unready.Ready, unready.Err = false, errors.New("too many connections")
	// h1 is the recorded primary, on timeline 2, which began at position 100.
	for _, c := range []struct {
		name, member string
		seen         probes
		empty        []string
		change       func(*Situation)
		want         string
	}{
		{name: "no other server responds", member: "h2", seen: probes{"h2": standby(2, 300)}, want: "[]"},
		{name: "equal and older standbys", member: "h2", seen: probes{"h2": standby(2, 300), "h3": standby(2, 300), "h4": standby(1, 50)}, want: "[h3 h4]"},
		{name: "the best standby is named", member: "h2", seen: probes{"h2": standby(2, 300), "h3": standby(2, 301), "h4": standby(2, 302)}, want: "h4 has more WAL than h2 (0/12E against 0/12C); start pgproxy on h4"},
		{name: "an ancestor is ahead", member: "h2", seen: probes{"h2": standby(1, 50), "h3": standby(1, 60)}, want: "h3 has more WAL"},
		{name: "a later failover", member: "h1", seen: probes{"h3": standby(3, 200)}, want: "h3 has WAL of timeline 3, which h1 lacks"},
		{name: "a stopped primary and its standby", member: "h1", seen: probes{"h3": standby(2, 400)}, want: "[h3]"},
		{name: "past the fork", member: "h2", seen: probes{"h2": standby(2, 300), "h3": standby(1, 400)}, want: "earlier timeline 1; stop that server"},
		{name: "another cluster", member: "h2", seen: probes{"h2": standby(2, 300), "h3": foreign}, want: "[h3]"},
		{name: "a standby starts", member: "h2", seen: probes{"h2": standby(2, 300), "h3": starting}, want: "h3 responds, but its WAL position cannot be read (starting up)"},
		{name: "a standby replays", member: "h2", seen: probes{"h2": standby(2, 300), "h3": restarted}, want: "h3 has not streamed since its start, so it may have WAL beyond 0/C8; wait"},
		{name: "a replaying standby is already ahead", member: "h2", seen: probes{"h2": standby(2, 150), "h3": restarted}, want: "h3 has more WAL"},
		{name: "both follow an unknown primary", member: "h2", seen: probes{"h2": standby(3, 300), "h3": standby(3, 400)}, want: "h3 has more WAL"},
		{name: "a standby's member has no data_dir", member: "h2", seen: probes{"h2": standby(2, 300), "h3": standby(2, 300)}, empty: []string{"h3"}, want: "[]"},
		{name: "the primary is demoted", member: "h2", seen: probes{"h1": restarted, "h2": standby(2, 200)}, want: "[h1]"},
		{name: "the own standby is down", member: "h2", seen: probes{"h3": standby(2, 300)}, want: "h2 does not respond, so its WAL cannot be compared with that of h3; start h2 and"},
		{name: "the primary responds", member: "h2", seen: probes{"h1": primary, "h2": standby(2, 500)}, want: "h1 responds as a primary; start pgproxy on h1"},
		{name: "a successor responds", member: "h1", seen: probes{"h1": primary, "h2": primary}, empty: []string{"h2"}, want: "h2 responds as a primary"},
		{name: "the primary's member has no data_dir", member: "h2", seen: probes{"h1": primary, "h3": standby(2, 500)}, empty: []string{"h1"}, want: "[]"},
		{name: "that primary cannot be queried", member: "h2", seen: probes{"h1": unready}, empty: []string{"h1"}, want: "h1 responds, but its WAL position cannot be read"},
		{
			name: "a standby has no agent", member: "h2", seen: probes{"h2": standby(2, 300), "h3": standby(2, 300), "h4": standby(2, 300)}, want: "[h4]",
			change: func(s *Situation) { s.State.Backends[2].Agent = "" },
		},
		{
			name: "the agent's report precedes the start", member: "h2", seen: probes{"h2": standby(2, 200), "h3": standby(2, 300)}, want: "h3 has more WAL",
			change: func(s *Situation) { s.Local = &cluster.Local{Server: cluster.ServerStopped, Timeline: 2, End: 300} },
		},
		{
			name: "the primary has no agent", member: "h2", seen: probes{"h1": primary}, want: "[]",
			change: func(s *Situation) { s.State.Backends[0].Agent = "" },
		},
		{
			name: "WAL that only the agent sees", member: "h2", seen: probes{"h2": standby(2, 200), "h3": standby(2, 300)}, want: "[h3]",
			change: func(s *Situation) { s.Local = &cluster.Local{Server: cluster.ServerStandby, Timeline: 2, End: 300} },
		},
		{
			name: "a standby that was given up", member: "h2", seen: probes{"h2": standby(2, 200), "h3": standby(2, 300)}, want: "[]",
			change: func(s *Situation) { s.State.Backends[2].Rebuild = true },
		},
	} {
		s := Situation{Member: c.member, State: &cluster.State{Primary: "h1", SystemID: 7, Timeline: 2, History: []cluster.Fork{{Timeline: 1, End: 100}}}}
		for _, name := range []string{"h1", "h2", "h3", "h4"} {
			s.State.Backends = append(s.State.Backends, cluster.Backend{Name: name, Agent: name})
		}
		if c.change != nil {
			c.change(&s)
		}
		standbys, err := s.Compare(c.seen, c.empty)
		got := fmt.Sprint(standbys)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
