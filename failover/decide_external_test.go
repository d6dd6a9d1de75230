package failover

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// modelServer is a PostgreSQL server that another tool manages.
type modelServer struct {
	running  bool
	starting bool // the server runs, but accepts no logins
	role     cluster.Role
	system   uint64
	timeline uint32
	started  time.Time
	upstream *modelServer
}

func (s *modelServer) ready() bool { return s.running && !s.starting }

func (s *modelServer) isPrimary() bool { return s.ready() && s.role == cluster.RolePrimary }

// streams reports whether the standby receives WAL from a primary.
func (s *modelServer) streams() bool {
	u := s.upstream
	return s.ready() && s.role == cluster.RoleStandby && u != nil && u.isPrimary() && u.system == s.system && u.timeline >= s.timeline
}

// externalModel is a pgproxy without agents in front of modeled servers.
type externalModel struct {
	*rapid.T
	servers []*modelServer
	leadsTo map[string]*modelServer // by backend name
	mode    Mode
	now     time.Time
	state   cluster.State
	known   Known
}

func newExternalModel(t *rapid.T) *externalModel {
	m := &externalModel{T: t, leadsTo: map[string]*modelServer{}, now: testStart}
	m.mode = rapid.SampledFrom([]Mode{ModeExternal, ModeManaged, ModeOff}).Draw(t, "mode")
	var specs []cluster.Spec
	for i := range rapid.IntRange(1, 4).Draw(t, "servers") {
		s, name := &modelServer{role: cluster.RolePrimary, system: 7, timeline: 1}, fmt.Sprint("h", i+1)
		if i > 0 {
			s.role, s.upstream = cluster.RoleStandby, m.servers[0]
		}
		m.start(s)
		m.servers, m.leadsTo[name] = append(m.servers, s), s
		specs = append(specs, cluster.Spec{Name: name, Address: name + ":5432"})
	}
	m.apply(cluster.Command{Kind: cluster.KindConfigure, Backends: specs}, cluster.Command{Kind: cluster.KindFormat, Format: cluster.Format})
	return m
}

func (m *externalModel) start(s *modelServer) {
	m.now = m.now.Add(time.Millisecond)
	s.running, s.starting, s.started = true, false, m.now
}

// rebuild replaces s with a new base backup of the primary.
func (m *externalModel) rebuild(s, primary *modelServer) {
	*s = modelServer{role: cluster.RoleStandby, system: primary.system, timeline: primary.timeline, upstream: primary}
	m.start(s)
}

func (m *externalModel) apply(commands ...cluster.Command) {
	before := m.state
	m.state = applyAll(m, m.state, commands)
	m.known = m.known.Learn(&before, &m.state, m.now)
}

// run probes all backends and calls Decide once per second.
func (m *externalModel) run(seconds int) {
	for range seconds {
		m.now = m.now.Add(time.Second)
		r := cluster.Reported{At: m.now, Report: cluster.Report{Member: "m1", Format: cluster.Format, Epoch: m.state.Epoch}}
		for _, b := range m.state.Backends {
			s := m.leadsTo[b.Name]
			if s.streams() {
				s.timeline = s.upstream.timeline
			}
			probe := cluster.ProbeResult{Backend: b.Name, Address: b.Address, Alive: s.running, Ready: s.ready()}
			if s.ready() {
				probe.Role, probe.SystemID, probe.Timeline, probe.PostmasterAt, probe.Streaming = s.role, s.system, s.timeline, s.started, s.streams()
			} else if !s.running {
				probe.Failures = 2
			}
			r.Probes = append(r.Probes, probe)
		}
		in := Input{
			Now: m.now, State: &m.state, Reports: map[string]cluster.Reported{"m1": r}, Voters: []string{"m1"},
			Mode: m.mode, Retries: 1, Interval: time.Second, Timeout: time.Second, StartWait: time.Minute,
		}
		m.known = m.known.Hear(&m.state, in.Reports, in.Since, m.now)
		in.Known = m.known
		m.apply(Decide(in).Commands...)
		in.Known = m.known
		if again := Decide(in).Commands; len(again) > 0 {
			m.Fatalf("does not settle: %v", again)
		}
		if slices.ContainsFunc(m.state.Backends, func(b cluster.Backend) bool { return b.Rebuild }) {
			m.Fatalf("a server is marked for a rebuild: %s", show(&m.state))
		}
	}
}

// index draws the index of a server or backend.
func (m *externalModel) index(label string) int {
	return rapid.IntRange(0, len(m.servers)-1).Draw(m.T, label)
}

// disturb makes one random change to the servers, to the addresses or to pgproxy.
func (m *externalModel) disturb() {
	s, other, name := m.servers[m.index("server")], m.servers[m.index("other")], m.state.Backends[m.index("backend")].Name
	switch rapid.SampledFrom([]string{
		"stop", "start", "hang in startup", "promote", "promote", "demote", "follow", "rebuild", "restore", "upgrade", "redirect", "restart pgproxy", "old mark",
		"detach", "adopt",
	}).Draw(m.T, "event") {
	case "stop":
		s.running = false
	case "start":
		m.start(s)
	case "hang in startup":
		s.running, s.starting = true, true
	case "promote":
		if s.ready() && s.role == cluster.RoleStandby {
			s.role, s.timeline = cluster.RolePrimary, s.timeline+1
		}
	case "demote":
		s.role, s.upstream = cluster.RoleStandby, other
		m.start(s)
	case "follow":
		s.upstream = other
	case "rebuild":
		if s != other && other.isPrimary() {
			m.rebuild(s, other)
		}
	case "restore":
		s.role, s.timeline = cluster.RolePrimary, rapid.Uint32Range(1, s.timeline+1).Draw(m.T, "timeline")
		m.start(s)
	case "upgrade":
		s.role, s.system, s.timeline = cluster.RolePrimary, s.system+1, 1
		m.start(s)
	case "redirect":
		m.leadsTo[name] = s
	case "restart pgproxy":
		m.known = Known{}.Learn(&cluster.State{}, &m.state, m.now)
	case "old mark":
		if name != m.state.Primary {
			m.apply(cluster.Command{Kind: cluster.KindMarkRebuild, Backend: name})
		}
	case "detach":
		if name != m.state.Primary || m.state.Backend(name).Status == cluster.StatusDown {
			m.apply(cluster.Command{Kind: cluster.KindDetach, Backend: name})
		}
	case "adopt":
		if m.leadsTo[name].isPrimary() && m.state.Backend(name).Status != cluster.StatusDetached {
			m.adopt(name)
		}
	}
}

// adopt does what pgproxy adopt does.
func (m *externalModel) adopt(name string) {
	s := m.leadsTo[name]
	m.apply(cluster.Command{Kind: cluster.KindAdoptPrimary, Backend: name, Timeline: s.timeline, SystemID: s.system, Override: true})
}

// attachDetached runs the attach commands that status names.
func (m *externalModel) attachDetached() {
	for _, p := range m.state.Standing() {
		if p.Kind == cluster.ProblemDetached {
			m.apply(cluster.Command{Kind: cluster.KindAttach, Backend: p.Detail})
		}
	}
}

func (m *externalModel) writesGoTo(s *modelServer) bool {
	b := m.state.Backend(m.state.Primary)
	return b != nil && b.Status == cluster.StatusUp && m.leadsTo[b.Name] == s
}

// TestExternalHasNoDeadEnd generates histories of promotions, restores, upgrades, rebuilds and redirected
// addresses. Once exactly one primary runs, writes must resume, either automatically or after the command
// that the recorded problem names. Standbys that are then rebuilt must be used again.
func TestExternalHasNoDeadEnd(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		for range 10 {
			m := newExternalModel(t)
			for range rapid.IntRange(0, 16).Draw(t, "events") {
				m.run(rapid.IntRange(0, 2).Draw(t, "seconds"))
				m.disturb()
			}
			only := m.leadsTo[m.state.Backends[m.index("survivor")].Name]
			if only.role == cluster.RoleStandby {
				only.role, only.timeline = cluster.RolePrimary, only.timeline+1
			}
			if !only.ready() {
				m.start(only)
			}
			for _, s := range m.servers {
				s.running = s.running && (s == only || !s.isPrimary())
			}
			m.attachDetached()
			if m.run(5); m.state.LastPrimary() == "" {
				m.run(60) // a new cluster waits start_wait for servers that are starting
			}
			m.followAdvice(only)
			for _, s := range m.servers {
				if s != only {
					m.rebuild(s, only)
				}
			}
			m.run(3)
			unused := slices.ContainsFunc(m.state.Backends, func(b cluster.Backend) bool {
				return b.Status != cluster.StatusUp && (m.leadsTo[b.Name] != only || b.Status != cluster.StatusWaiting)
			})
			if !m.writesGoTo(only) || unused || len(m.state.Problems) > 0 {
				t.Fatalf("the cluster is in order, but pgproxy has %sproblems: %v", show(&m.state), m.state.Problems)
			}
		}
	})
}

// followAdvice runs the adopt command that a problem names, if there is one. Writes must then go to only.
func (m *externalModel) followAdvice(only *modelServer) {
	if i := slices.IndexFunc(m.state.Problems, func(p cluster.Problem) bool { return p.Kind == cluster.ProblemNotAdopted }); i >= 0 {
		name := m.state.Problems[i].Detail
		if m.writesGoTo(only) || m.leadsTo[name] != only {
			m.Fatalf("wrong advice to adopt %s: %s", name, show(&m.state))
		}
		m.adopt(name)
		m.run(2)
	}
	if !m.writesGoTo(only) {
		m.Fatalf("dead end: %sproblems: %v", show(&m.state), m.state.Problems)
	}
}
