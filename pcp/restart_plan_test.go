package pcp

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
)

// restartModel is a cluster that follows PostgreSQL's rule for the limits of standbys.
type restartModel struct {
	servers []*restartServer // the primary comes first
	uniform bool             // all servers have the same files
}

func randomRestartModel(r *rand.Rand) *restartModel {
	m := &restartModel{uniform: r.IntN(3) > 0}
	all, overrides := r.IntN(2) == 0, r.IntN(4) > 0
	for i := range 1 + r.IntN(4) {
		s := &restartServer{name: fmt.Sprint("h", i+1), passedOver: []string{"priority 0", "", ""}[r.IntN(3)], due: all}
		s.Overrides = overrides
		for j := range 2 {
			l := cluster.Limit{Name: fmt.Sprint("limit", j), Running: 1 + r.Uint64N(3), Configured: 1 + r.Uint64N(4)}
			if i > 0 {
				primary := m.servers[0].Limits[j]
				if l.Running = primary.Running + r.Uint64N(4)/3; m.uniform {
					l.Configured = primary.Configured
				}
			}
			s.Limits, s.due = append(s.Limits, l), s.due || l.Running != l.Configured
		}
		m.servers = append(m.servers, s)
	}
	return m
}

// apply performs a step as the agents would, and returns an error if a server would not start or would pause
// its replay.
func (m *restartModel) apply(step RestartStep) error {
	find := func(name string) int {
		return slices.IndexFunc(m.servers, func(s *restartServer) bool { return s.name == name })
	}
	s := m.servers[find(step.Node)]
	if (s == m.servers[0]) == (step.Action == restartStandby) {
		return fmt.Errorf("%s has the wrong role", s.name)
	}
	floor := slices.Clone(m.servers[0].Limits)
	if step.Action == restartSwitchover {
		i := find(step.To)
		if m.servers[i].passedOver != "" || m.servers[i].due {
			return fmt.Errorf("%s must not be promoted", step.To)
		}
		m.servers[0], m.servers[i] = m.servers[i], m.servers[0]
	}
	s.due = false
	for j := range s.Limits {
		l := &s.Limits[j]
		if l.Running = l.Configured; step.Action != restartPrimary && l.Running < floor[j].Running {
			if !s.Overrides {
				return fmt.Errorf("%s does not start", s.name)
			}
			l.Running, s.due = floor[j].Running, true
		}
		for _, standby := range m.servers[1:] {
			if standby.Limits[j].Running < m.servers[0].Limits[j].Running {
				return fmt.Errorf("%s pauses its replay", standby.name)
			}
		}
	}
	return nil
}

// check runs a rolling restart that is interrupted and planned again at random. It returns the steps taken.
func (m *restartModel) check(r *rand.Rand) (taken []RestartStep, err error) {
	for {
		steps, err := orderRestart(m.servers[0], m.servers[1:])
		if err != nil {
			// A refusal is right only at the start, for files that no order can satisfy.
			if len(taken) == 0 && (!m.uniform || !m.servers[0].Overrides) {
				return nil, nil
			}
			return taken, err
		}
		n := min(len(steps), 1+r.IntN(8))
		for _, step := range steps[:n] {
			if taken = append(taken, step); len(taken) >= 2*len(m.servers) {
				return taken, fmt.Errorf("%d steps are too many", len(taken))
			}
			if err := m.apply(step); err != nil {
				return taken, err
			}
		}
		if n < len(steps) {
			continue
		}
		if i := slices.IndexFunc(m.servers, func(s *restartServer) bool { return s.due }); i >= 0 {
			return taken, fmt.Errorf("%s still needs a restart", m.servers[i].name)
		}
		return taken, nil
	}
}

func TestRestartOrder(t *testing.T) {
	seen := make(map[string]int)
	for seed := range uint64(20000) {
		r := rand.New(rand.NewPCG(seed, 0))
		m := randomRestartModel(r)
		primary, best, lowered := *m.servers[0], "", false
		needless := make(map[string]bool)
		for i, s := range m.servers {
			needless[s.name] = !s.due
			if i > 0 && best == "" && s.passedOver == "" {
				best = s.name
			}
		}
		for _, l := range primary.Limits {
			lowered = lowered || l.Configured < l.Running
		}
		taken, err := m.check(r)
		if err != nil {
			t.Fatalf("seed %d: %v: %v", seed, taken, err)
		}
		waits := 0
		for _, step := range taken {
			if seen[step.Action]++; step.Action != restartStandby {
				waits++
			}
			if needless[step.Node] || waits > 1 {
				t.Fatalf("seed %d: %v: needless step: %v", seed, taken, step)
			}
		}
		if now := m.servers[0]; m.uniform && primary.due && !lowered && best != "" && now.name != best {
			t.Fatalf("seed %d: %v: the primary is %s, but the best standby was %s", seed, taken, now.name, best)
		}
	}
	if len(seen) != 3 {
		t.Errorf("the generated cases cover only %v", seen)
	}
}

func TestLacksPending(t *testing.T) {
	for _, c := range []struct {
		name             string
		primary, standby cluster.Values
		pending, lacks   bool // on the standby
	}{
		{"shared_buffers", cluster.Values{"shared_buffers": "1GB"}, cluster.Values{"shared_buffers": "1024MB"}, false, false},
		{"shared_buffers", cluster.Values{"shared_buffers": "1GB"}, cluster.Values{"shared_buffers": "1MB"}, true, true},
		{"shared_buffers", cluster.Values{"shared_buffers": "1GB"}, nil, true, false},
		{"shared_buffers", nil, cluster.Values{}, false, true},
		{"huge_pages", cluster.Values{}, cluster.Values{}, false, true},
		{"huge_pages", cluster.Values{}, cluster.Values{}, true, false},
	} {
		var primary, standby restartServer
		primary.Files, primary.Pending, standby.Files = c.primary, []string{c.name}, c.standby
		if c.pending {
			standby.Pending = primary.Pending
		}
		if got := standby.lacksPending(&primary) != ""; got != c.lacks {
			t.Errorf("%+v: lacks the value: %t", c, got)
		}
	}
}

// TestRestartPassesOver checks that a rolling restart promotes no standby with a drawback.
func TestRestartPassesOver(t *testing.T) {
	for _, as := range []planned.Standby{{Barred: "it is delayed"}, {Remote: true}, {Differs: true}, {LostSlots: make([]cluster.SlotCopies, 1)}} {
		primary, h2 := &restartServer{name: "h1", due: true}, &restartServer{name: "h2"}
		h2.passedOver = h2.whyPassedOver(as, primary)
		for want, standbys := range map[RestartStep][]*restartServer{
			{Action: restartSwitchover, Node: "h1", To: "h3"}: {h2, {name: "h3"}},
			{Action: restartPrimary, Node: "h1"}:              {h2},
		} {
			if got, err := orderRestart(primary, standbys); err != nil || !slices.Equal(got, []RestartStep{want}) {
				t.Errorf("h2 is %+v: the steps are %v, %v; want %v", as, got, err, want)
			}
		}
	}
}

// TestRestartOfOneServer checks that a server is not restarted alone if another one needs a changed limit first.
func TestRestartOfOneServer(t *testing.T) {
	for _, tt := range []struct {
		configured uint64
		node, want string
	}{
		{3, "h2", "[restart the standby h2] <nil>"},
		{3, "h1", "[] the restart raises limit on h1, but a standby needs that value first; restart h2 before it"},
		{1, "h1", "[restart the primary h1 in place, while writes wait] <nil>"},
		{1, "h2", "[] the restart lowers limit on h2, but the primary needs that value first; restart h1 before it"},
	} {
		server := func(name string) *restartServer {
			check := cluster.RestartCheck{Overrides: true, Limits: []cluster.Limit{{Name: "limit", Running: 2, Configured: tt.configured}}}
			return &restartServer{RestartCheck: check, name: name, due: name == tt.node, passedOver: "the primary is kept"}
		}
		if steps, err := orderRestart(server("h1"), []*restartServer{server("h2")}); fmt.Sprint(steps, err) != tt.want {
			t.Errorf("%s with the limit %d: orderRestart = %v, %v; want %s", tt.node, tt.configured, steps, err, tt.want)
		}
	}
}

// TestRestartOrderAfterUpdate lowers a limit on updated servers. The standbys may be unable to reconnect, so they must
// also restart before the primary, and the one that does not stream comes first.
func TestRestartOrderAfterUpdate(t *testing.T) {
	server := func(name string) *restartServer {
		check := cluster.RestartCheck{Overrides: true, Limits: []cluster.Limit{{Running: 2, Configured: 1}}}
		return &restartServer{RestartCheck: check, name: name, due: true, outdated: true, disconnected: name == "h3"}
	}
	steps, err := orderRestart(server("h1"), []*restartServer{server("h2"), server("h3")})
	var got []string
	for _, step := range steps {
		got = append(got, step.Node)
	}
	if want := []string{"h3", "h2", "h1", "h3", "h2"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("orderRestart = %v, %v; want %v", got, err, want)
	}
}

// TestRestartOfOneServerAfterUpdate checks that the restart of one server never leaves only standbys that cannot stream.
func TestRestartOfOneServerAfterUpdate(t *testing.T) {
	for _, tt := range []struct {
		node, disconnected string
		refused            bool
	}{{"h1", "", true}, {"h2", "h3", true}, {"h2", "", false}, {"h3", "h3", false}} {
		server := func(name string) *restartServer {
			return &restartServer{name: name, due: name == tt.node, outdated: true, disconnected: name == tt.disconnected, passedOver: "kept"}
		}
		if _, err := orderRestart(server("h1"), []*restartServer{server("h2"), server("h3")}); (err != nil) != tt.refused {
			t.Errorf("%+v: the error is %v, want one: %t", tt, err, tt.refused)
		}
	}
}

func TestRestartStepsIgnoreRank(t *testing.T) {
	h2, h3 := &restartServer{name: "h2", position: 1, due: true}, &restartServer{name: "h3", position: 2, due: true}
	steps, err := orderRestart(&restartServer{name: "h1", due: true}, []*restartServer{h3, h2})
	const want = "[restart the standby h2 restart the standby h3 switch over to h3, which restarts h1 as a standby]"
	if err != nil || fmt.Sprint(steps) != want {
		t.Errorf("orderRestart = %v, %v; want %s", steps, err, want)
	}
}

// TestRestartResumesOnlyItsScope checks that the remains of pgproxy restart h2 do not shorten a restart of all servers.
func TestRestartResumesOnlyItsScope(t *testing.T) {
	for node, want := range map[string][]string{"h2": {"h1", "h2"}, "": {"h2"}} {
		now, run := time.Now(), new(restartRun)
		state := &cluster.State{Primary: "h1", Restart: &cluster.Restart{Since: now, Node: node, Due: []string{"h2"}}}
		if run.markDue(planned.View{State: state, Now: now}, []*restartServer{{name: "h1"}, {name: "h2"}}); !slices.Equal(run.due, want) {
			t.Errorf("after a run for %q, the due servers are %v, want %v", node, run.due, want)
		}
	}
}
