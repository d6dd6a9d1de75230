package failover

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// syncScene is a pass that a test prepares. It begins as a healthy cluster of three hosts, in which backend hN has the
// agent mN. The commits of the primary h1 wait for h2, and all servers have their WAL up to position 100.
type syncScene struct{ pass }

// syncRow is a variation of a scene, and the result that a rule must have in it. change may be nil.
type syncRow struct {
	name   string
	change func(*syncScene)
	want   string
}

// checkSyncRows prepares a scene with base and the change of each row, and compares the printed result of rule. base may be nil.
func checkSyncRows[T any](t *testing.T, base func(*syncScene), rule func(*pass) T, rows []syncRow) {
	t.Helper()
	for _, row := range rows {
		s := newSyncScene()
		for _, change := range []func(*syncScene){base, row.change} {
			if change != nil {
				change(s)
			}
		}
		if s.in.State == nil {
			s.in.State = new(s.state)
		}
		s.views = s.mergeReports()
		if got := fmt.Sprint(rule(&s.pass)); got != row.want {
			t.Errorf("%s: got %q, want %q", row.name, got, row.want)
		}
	}
}

// syncCommandsOf returns a rule whose result is the commands that step proposes.
func syncCommandsOf(step func(*pass)) func(*pass) string {
	return func(p *pass) string {
		step(p)
		var all []string
		for _, c := range p.commands {
			all = append(all, c.String())
		}
		return strings.Join(all, "; ")
	}
}

func newSyncScene() *syncScene {
	s := new(syncScene)
	rule := cluster.SyncRule{Method: cluster.SyncFirst, Standbys: 1}
	s.in = Input{
		Now: testStart, Since: testStart.Add(-time.Hour), Self: "m2", Mode: ModeManaged, Rule: &rule, Reports: map[string]cluster.Reported{},
		Retries: 1, Interval: time.Second, Timeout: time.Second, HungAfter: 3 * time.Second, DiskWait: 10 * time.Second,
		Known: Known{Status: map[string]time.Time{}, Gone: map[string]time.Time{}, Unreached: map[string]time.Time{}},
	}
	s.state = cluster.State{
		Format: cluster.Format, Epoch: 9, SystemID: 7, Timeline: 1, Primary: "h1", Sync: syncOf(cluster.SyncFirst, 1, "h2"),
		Guarantee: &cluster.Guarantee{Rule: rule, ID: 5, Num: 1, Standbys: []cluster.GuaranteedBy{{Backend: "h2"}}, InForce: true, Token: "t"},
	}
	for _, n := range []string{"1", "2", "3"} {
		name, member := "h"+n, "m"+n
		s.state.Backends = append(s.state.Backends, cluster.Backend{Name: name, Address: name + ":5432", Agent: member, Status: cluster.StatusUp, Role: cluster.RoleStandby})
		s.in.Voters, s.in.Known.Status[name] = append(s.in.Voters, member), s.in.Since
		s.in.Reports[member] = cluster.Reported{At: testStart, Report: cluster.Report{
			Member: member, Format: cluster.Format, Up: time.Hour, Epoch: 9,
			Local: &cluster.Local{Backend: name, Server: cluster.ServerStandby, Postmaster: cluster.PostmasterRunning, SystemID: 7, Timeline: 1, End: 100},
		}}
	}
	s.backend("h1").Role = cluster.RolePrimary
	s.local("h1").Server, s.local("h1").Followers = cluster.ServerPrimary, []string{"h2", "h3"}
	s.everyReport(func(r *cluster.Reported) {
		for _, b := range s.state.Backends {
			r.Probes = append(r.Probes, cluster.ProbeResult{
				Backend: b.Name, Address: b.Address, Alive: true, Ready: true, Seen: true, Role: b.Role, Streaming: b.Role == cluster.RoleStandby, SystemID: 7, Timeline: 1,
			})
		}
		addEvidence(&r.Report)
	})
	return s
}

func syncOf(method cluster.SyncMethod, num int, standbys ...string) cluster.Sync {
	return cluster.Sync{Method: method, Num: num, Standbys: standbys, Listed: len(standbys)}
}

func (s *syncScene) ago(seconds int) time.Time {
	return s.in.Now.Add(-time.Duration(seconds) * time.Second)
}

func (s *syncScene) backend(name string) *cluster.Backend { return s.state.Backend(name) }

func (s *syncScene) local(backend string) *cluster.Local {
	return s.in.Reports["m"+backend[1:]].Local
}

func (s *syncScene) report(member string, change func(*cluster.Reported)) {
	r := s.in.Reports[member]
	change(&r)
	s.in.Reports[member] = r
}

func (s *syncScene) everyReport(change func(*cluster.Reported)) {
	for member := range s.in.Reports {
		s.report(member, change)
	}
}

// probe returns a member's probe of a backend.
func (s *syncScene) probe(member, backend string) *cluster.ProbeResult {
	return &s.in.Reports[member].Probes[backend[1]-'1']
}

func (s *syncScene) everyProbe(backend string, change func(*cluster.ProbeResult)) {
	for member := range s.in.Reports {
		change(s.probe(member, backend))
	}
}

// silentFor makes the last report of a member the given number of seconds old.
func (s *syncScene) silentFor(member string, seconds int) {
	s.report(member, func(r *cluster.Reported) { r.At = s.ago(seconds) })
}

// missedBy makes the latest probes of a backend by the given members time out. That is too little to declare it down.
func (s *syncScene) missedBy(backend string, members ...string) {
	for _, member := range members {
		v := s.probe(member, backend)
		v.Alive, v.Ready, v.Failures = false, false, 1
	}
}

// streaming sets the standbys that stream from h1. The others have been disconnected for two seconds.
func (s *syncScene) streaming(standbys ...string) {
	s.local("h1").Followers = standbys
	s.in.Known.Gone["h2"], s.in.Known.Gone["h3"] = s.ago(2), s.ago(2)
	for _, name := range standbys {
		delete(s.in.Known.Gone, name)
	}
}

// stop stops the server of a backend, and lets its host refuse all probes.
func (s *syncScene) stop(backend string) {
	s.local(backend).Server, s.local(backend).Postmaster = cluster.ServerStopped, cluster.PostmasterGone
	s.everyProbe(backend, func(v *cluster.ProbeResult) { v.Alive, v.Ready, v.Refused, v.Failures = false, false, true, 2 })
}

// configure changes failover.synchronous both in the files and in the State.
func (s *syncScene) configure(change func(*cluster.SyncRule)) {
	change(s.in.Rule)
	s.state.Guarantee.Rule = *s.in.Rule
}

func (s *syncScene) strict() { s.configure(func(r *cluster.SyncRule) { r.Strict = true }) }

func (s *syncScene) quorum() { s.configure(func(r *cluster.SyncRule) { r.Method = cluster.SyncAny }) }

// twoSites puts h3 at another site than h1 and h2.
func (s *syncScene) twoSites() { s.state.Sites = map[string]string{"m1": "a", "m2": "a", "m3": "b"} }

// otherSite is like twoSites, and sets failover.synchronous_site to other.
func (s *syncScene) otherSite() {
	s.twoSites()
	s.configure(func(r *cluster.SyncRule) { r.OtherSite = true })
}

// operatorManages turns failover.synchronous off.
func (s *syncScene) operatorManages() { s.in.Rule, s.state.Guarantee = nil, nil }

// checkpointing begins a switchover to h2, during which h1 is still the primary.
func (s *syncScene) checkpointing() {
	s.state.Operation = &cluster.Operation{ID: 8, Kind: cluster.Switchover, Phase: cluster.PhaseCheckpoint, Old: "h1", Target: "h2"}
}

// withoutPrimary records that h1, which has been down for ten seconds, is no longer the primary.
func (s *syncScene) withoutPrimary() {
	s.state.Primary, s.state.Former, s.in.Known.Status["h1"] = "", "h1", s.ago(10)
	s.backend("h1").Status, s.backend("h1").Role = cluster.StatusDown, cluster.RoleUnknown
}

// failingOver lets h1 crash. The failover has been in PhaseDetach for two seconds, and both standbys have detached.
func (s *syncScene) failingOver() {
	s.stop("h1")
	s.withoutPrimary()
	s.state.Operation, s.in.Known.Phase = &cluster.Operation{ID: 8, Kind: cluster.Failover, Phase: cluster.PhaseDetach, Old: "h1"}, s.ago(2)
	for _, name := range []string{"h2", "h3"} {
		s.local(name).Operation, s.local(name).Detached = 8, true
	}
}

// switchingOver turns the failover of failingOver into a switchover to h2.
func (s *syncScene) switchingOver() {
	o := s.state.Operation
	o.Kind, o.Phase, o.Target, s.local("h1").Clean = cluster.Switchover, cluster.PhaseStop, "h2", true
}

// impostor lets a foreign connection confirm commits of h1 in the name of h2.
func (s *syncScene) impostor() *cluster.Impostor {
	name := "h2"
	if g := s.state.Guarantee; g != nil {
		name = g.StandbyName("h2")
	}
	s.local("h1").Impostors = []cluster.Impostor{{Backend: "h2", Name: name, Certain: true, Confirmed: true}}
	return &s.local("h1").Impostors[0]
}

// oldPrimaryDetached lets h1 return as a standby during the failover of failingOver.
func (s *syncScene) oldPrimaryDetached() {
	l := s.local("h1")
	l.Server, l.Postmaster, l.Operation, l.Detached = cluster.ServerStandby, cluster.PostmasterRunning, 8, true
	s.everyProbe("h1", func(v *cluster.ProbeResult) {
		v.Alive, v.Ready, v.Refused, v.Failures, v.Role = true, true, false, 0, cluster.RoleStandby
	})
}
