package failover

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// A stepScene is a situation for one step of Decide, as a list of changes to a healthy cluster. That cluster is managed,
// and has been on timeline 2 for an hour. It has the primary h1 and the standbys h2 and h3, whose agents run in the
// voters m1 to m3. The methods return a longer copy of the list. They take the words of the scripts (see TestDecide).
type stepScene []func(*testing.T, *Input)

// A stepCase is a named scene and the expected result.
type stepCase[T any] struct {
	name  string
	scene stepScene
	want  T
}

// checkStepRule compares the result of rule in each scene with the expected one.
func checkStepRule[T comparable](t *testing.T, rule func(*pass) T, cases []stepCase[T]) {
	t.Helper()
	for _, c := range cases {
		if got := rule(c.scene.pass(t)); got != c.want {
			t.Errorf("%s: got %#v, want %#v", c.name, got, c.want)
		}
	}
}

// checkStepCommands compares the commands of step, without their reasons, with the expected ones. A final "wait" means
// that the step names something to wait for, or that cluster.Apply has rejected one of its commands.
func checkStepCommands(t *testing.T, step func(*pass), cases []stepCase[string]) {
	t.Helper()
	checkStepRule(t, func(p *pass) string {
		step(p)
		var all []string
		for _, c := range p.commands {
			text, _, _ := strings.Cut(c.String(), ":")
			text, _, _ = strings.Cut(text, " timeline ")
			all = append(all, text)
		}
		if p.waiting != "" {
			all = append(all, "wait")
		}
		return strings.Join(all, ", ")
	}, cases)
}

// pass returns the scene as it is before the first step of Decide.
func (s stepScene) pass(t *testing.T) *pass {
	longAgo := testStart.Add(-time.Hour)
	in := Input{
		Now: testStart, Since: longAgo, Self: "m1", Voters: []string{"m1", "m2", "m3"}, Reports: map[string]cluster.Reported{},
		Mode: ModeManaged, Retries: 1, Interval: time.Second, Timeout: time.Second, StartWait: time.Minute,
		RestartWait: 5 * time.Second, PromoteWait: 30 * time.Second, StopWait: 10 * time.Second, DiskWait: 10 * time.Second, HungAfter: 3 * time.Second,
		Known: Known{Phase: longAgo, Status: map[string]time.Time{}},
		State: &cluster.State{
			Epoch: 9, Format: cluster.Format, Primary: "h1", SystemID: 7, Timeline: 2, PrimaryTerms: []cluster.PrimaryTerm{{Timeline: 2, Backend: "h1"}},
		},
	}
	for _, member := range in.Voters {
		name := "h" + member[1:]
		in.State.Backends = append(in.State.Backends, cluster.Backend{
			Name: name, Address: name + ":5432", Agent: member, Status: cluster.StatusUp, Role: cluster.RoleStandby, Since: longAgo,
		})
		in.Known.Status[name] = longAgo
		in.Reports[member] = cluster.Reported{At: testStart, Report: cluster.Report{Member: member, Format: cluster.Format, Up: time.Hour, Epoch: 9}}
	}
	in.State.Backends[0].Role = cluster.RolePrimary
	for _, change := range slices.Concat(stepScene{}.runs("h1 primary").runs("h2 standby").runs("h3 standby"), s) {
		change(t, &in)
	}
	p := &pass{in: in, state: *in.State}
	p.views = p.mergeReports()
	return p
}

func (s stepScene) then(change func(*testing.T, *Input)) stepScene {
	return append(slices.Clip(s), change)
}

func (s stepScene) input(change func(*Input)) stepScene {
	return s.then(func(_ *testing.T, in *Input) { change(in) })
}

func (s stepScene) state(change func(*cluster.State)) stepScene {
	return s.input(func(in *Input) { change(in.State) })
}

func (s stepScene) mode(m Mode) stepScene { return s.input(func(in *Input) { in.Mode = m }) }

// report changes the report of one member, or of all members if the name is empty.
func (s stepScene) report(member string, change func(*cluster.Reported)) stepScene {
	return s.input(func(in *Input) {
		for name, r := range in.Reports {
			if member == "" || member == name {
				change(&r)
				in.Reports[name] = r
			}
		}
	})
}

// unreachable makes the last report of a member a minute old.
func (s stepScene) unreachable(member string) stepScene {
	return s.report(member, func(r *cluster.Reported) { r.At = r.At.Add(-time.Minute) })
}

// probe replaces every member's probe of a backend with NAME WHAT. A name alone removes the probes.
func (s stepScene) probe(item string) stepScene {
	return s.then(func(t *testing.T, in *Input) {
		w := strings.Fields(item)
		for member, r := range in.Reports {
			r.Probes = slices.DeleteFunc(r.Probes, func(v cluster.ProbeResult) bool { return v.Backend == w[0] })
			if len(w) > 1 {
				v := parseProbe(t, new(datadriven.TestData), slices.Insert(slices.Clone(w), 1, "tl=2"))
				if !v.Ready {
					v.SystemID, v.Timeline = 0, 0
				}
				r.Probes = append(r.Probes, v)
			}
			addEvidence(&r.Report)
			in.Reports[member] = r
		}
	})
}

// probeDetail changes every member's probe of a backend.
func (s stepScene) probeDetail(name string, change func(*cluster.ProbeResult)) stepScene {
	return s.report("", func(r *cluster.Reported) {
		change(&r.Probes[slices.IndexFunc(r.Probes, func(v cluster.ProbeResult) bool { return v.Backend == name })])
	})
}

// agent replaces the report of a backend's agent with NAME WHAT. A name alone removes the report.
func (s stepScene) agent(item string) stepScene {
	return s.then(func(t *testing.T, in *Input) {
		w := strings.Fields(item)
		member := "m" + w[0][1:]
		r := in.Reports[member]
		if r.Local = nil; len(w) > 1 {
			r.Local = (&script{state: *in.State}).parseLocal(t, new(datadriven.TestData), member, in.State.Epoch, w[1:])
		}
		in.Reports[member] = r
	})
}

// agentDetail changes the report of a backend's agent.
func (s stepScene) agentDetail(name string, change func(*cluster.Local)) stepScene {
	return s.report("m"+name[1:], func(r *cluster.Reported) { change(r.Local) })
}

// runs lets the probes and the agent find the same NAME WHAT.
func (s stepScene) runs(item string) stepScene { return s.probe(item).agent(item) }

// stopped lets the probes and the agent find that a server does not run.
func (s stepScene) stopped(name string) stepScene {
	return s.probe(name + " refused").agent(name + " stopped")
}

// recorded sets the record of a backend to NAME STATUS [ROLE] [rebuild] [alone].
func (s stepScene) recorded(line string) stepScene {
	return s.then(func(t *testing.T, in *Input) {
		w := strings.Fields(line)
		b := in.State.Backend(w[0])
		if err := b.Status.UnmarshalText([]byte(w[1])); err != nil {
			t.Fatal(err)
		}
		for _, word := range w[2:] {
			if word == "rebuild" {
				b.Rebuild = true
			} else if word == "alone" {
				b.Agent = ""
			} else if err := b.Role.UnmarshalText([]byte(word)); err != nil {
				t.Fatal(err)
			}
		}
		if b.Status == cluster.StatusRecovering {
			b.Recovery = &cluster.Recovery{ID: 5}
		}
	})
}

// statusFor sets the time for which a backend has had its status.
func (s stepScene) statusFor(name string, d time.Duration) stepScene {
	return s.input(func(in *Input) { in.Known.Status[name] = in.Now.Add(-d) })
}

// phaseFor sets the time for which the operation has been in its phase.
func (s stepScene) phaseFor(d time.Duration) stepScene {
	return s.input(func(in *Input) { in.Known.Phase = in.Now.Add(-d) })
}

// noPrimary records h1 as the former primary.
func (s stepScene) noPrimary() stepScene {
	return s.state(func(s *cluster.State) { s.Primary, s.Former, s.Backends[0].Role = "", "h1", cluster.RoleUnknown })
}

// newCluster forgets that the cluster has had a primary.
func (s stepScene) newCluster() stepScene {
	return s.state(func(s *cluster.State) {
		s.Primary, s.SystemID, s.Timeline, s.PrimaryTerms = "", 0, 0, nil
		for i := range s.Backends {
			s.Backends[i].Status, s.Backends[i].Role = cluster.StatusWaiting, cluster.RoleUnknown
		}
	})
}

// restoredPrimary records h1 as a former primary that has lost WAL.
func (s stepScene) restoredPrimary() stepScene {
	return s.noPrimary().recorded("h1 quarantine rebuild").state(func(s *cluster.State) { s.Restored = true })
}

// during records an operation that replaces h1. h2 is the target of a switchover, and the candidate in the last phase.
func (s stepScene) during(kind cluster.OperationKind, phase cluster.Phase) stepScene {
	o := cluster.Operation{Kind: kind, Phase: phase, Old: "h1"}
	if kind.Planned() {
		o.Target = "h2"
	}
	if phase == cluster.PhasePromote {
		o.Candidate = "h2"
	}
	if o.BarrierBegun() {
		s = s.noPrimary()
	}
	return s.state(func(s *cluster.State) {
		s.Operation = new(o)
		s.Operation.ID = s.Epoch
	})
}

// onDisk puts h1 and h2 on a DRBD disk that h1 owns, so that h2 runs no server.
func (s stepScene) onDisk() stepScene {
	return s.recorded("h2 waiting unknown").stopped("h2").state(func(s *cluster.State) {
		s.Disk = &diskowner.Disk{Hosts: []string{"h1", "h2"}, Holder: "h1", Term: 1, Current: []string{"h1", "h2"}}
		s.Backends[0].Storage, s.Backends[1].Storage = "drbd", "drbd"
	})
}

// problem records a problem of a backend.
func (s stepScene) problem(kind cluster.ProblemKind, name string) stepScene {
	return s.state(func(s *cluster.State) {
		s.Problems = append(s.Problems, cluster.Problem{Kind: kind, Backend: name, Detail: "recorded earlier"})
	})
}

// forsaken records that an operator has undone an upgrade, and has given up the named server.
func (s stepScene) forsaken(name string) stepScene {
	return s.state(func(s *cluster.State) { s.Upgrade = &cluster.Upgrade{Downgraded: true, SetAside: name} })
}
