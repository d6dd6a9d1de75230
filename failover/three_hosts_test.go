package failover

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// threeHosts builds the Input of a cluster with the voters m1 to m3, on whose hosts the servers h1 to h3 run.
type threeHosts struct {
	Input
	t *testing.T
	// reports replaces Input.Reports, so that a test can change a report in place.
	reports map[string]*cluster.Reported
}

// newThreeHosts returns a cluster that has been healthy for an hour, with the asynchronous primary h1 and the leader m2.
// Each probe is 500 ms old, and each inspection 100 ms.
func newThreeHosts(t *testing.T) *threeHosts {
	start := testStart.Add(-time.Hour)
	c := &threeHosts{t: t, reports: map[string]*cluster.Reported{}, Input: Input{
		Now: testStart, Since: start, Self: "m2", Voters: []string{"m1", "m2", "m3"},
		Mode: ModeManaged, Retries: 1, Interval: time.Second, Timeout: time.Second, StartWait: time.Minute, Config: "current",
		RestartWait: 5 * time.Second, PromoteWait: 30 * time.Second, StopWait: 10 * time.Second, DiskWait: 10 * time.Second, HungAfter: 3 * time.Second,
		Known: Known{Runs: map[string]time.Time{}, Status: map[string]time.Time{}, Logs: map[string]Log{}},
		State: &cluster.State{
			Epoch: 5, Format: cluster.Format, Primary: "h1", Timeline: 1, SystemID: 7, PrimaryTerms: []cluster.PrimaryTerm{{Timeline: 1, Backend: "h1"}},
		},
	}}
	var probes []cluster.ProbeResult
	for i, member := range c.Voters {
		name, role, server := fmt.Sprint("h", i+1), cluster.RoleStandby, cluster.ServerStandby
		if i == 0 {
			role, server = cluster.RolePrimary, cluster.ServerPrimary
		}
		c.State.Backends = append(c.State.Backends, cluster.Backend{Name: name, Address: name + ":5432", Agent: member, Status: cluster.StatusUp, Role: role, Since: start})
		c.Known.Runs[name], c.Known.Status[name] = start, start
		probes = append(probes, cluster.ProbeResult{
			Backend: name, Address: name + ":5432", Seen: true, Alive: true, Ready: true, Role: role, Streaming: i > 0, SystemID: 7, Timeline: 1,
			Age: 500 * time.Millisecond, Evidence: cluster.Evidence{Answered: 500 * time.Millisecond},
		})
		c.reports[member] = &cluster.Reported{At: c.Now, Report: cluster.Report{
			Member: member, Format: cluster.Format, Up: time.Hour, Epoch: c.State.Epoch, Config: c.Config,
			Local: &cluster.Local{Backend: name, Server: server, Postmaster: cluster.PostmasterRunning, SystemID: 7, Timeline: 1, End: 100, Age: 100 * time.Millisecond},
		}}
	}
	for _, r := range c.reports {
		r.Probes = slices.Clone(probes)
	}
	return c
}

// hostsVariant changes one fact of a situation, and states the result that the rule then has. change may be nil.
type hostsVariant[T comparable] struct {
	name   string
	change func(c *threeHosts)
	want   T
}

// checkHostsVariants applies situation and then each variant to a healthy cluster, and checks the result of rule.
func checkHostsVariants[T comparable](t *testing.T, rule func(*pass) T, situation func(*threeHosts), variants []hostsVariant[T]) {
	t.Helper()
	for _, v := range variants {
		c := newThreeHosts(t)
		for _, change := range []func(*threeHosts){situation, v.change} {
			if change != nil {
				change(c)
			}
		}
		if got := rule(c.pass()); got != v.want {
			t.Errorf("%s: got %#v, want %#v", v.name, got, v.want)
		}
	}
}

// pass returns the working data of Decide before its first step.
func (c *threeHosts) pass() *pass {
	p := &pass{in: c.Input, state: *c.State}
	p.in.Reports = map[string]cluster.Reported{}
	for member, r := range c.reports {
		p.in.Reports[member] = *r
	}
	p.views = p.mergeReports()
	return p
}

// proposesIn returns a rule that runs a step of Decide, and reports whether the step has proposed a command.
func proposesIn(step func(*pass)) func(*pass) bool {
	return func(p *pass) bool {
		step(p)
		return len(p.commands) > 0
	}
}

func (c *threeHosts) ago(d time.Duration) time.Time        { return c.Now.Add(-d) }
func (c *threeHosts) backend(name string) *cluster.Backend { return c.State.Backend(name) }
func (c *threeHosts) local(member string) *cluster.Local   { return c.reports[member].Local }

func (c *threeHosts) apply(command cluster.Command) {
	command.At, command.Expect = c.Now, c.State.Epoch
	*c.State = applyAll(c.t, *c.State, []cluster.Command{command})
}

func (c *threeHosts) beginSwitchover() {
	c.apply(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Switchover, Backend: "h1", Target: "h2"})
}

func (c *threeHosts) beginFailover() {
	c.apply(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Failover, Backend: "h1"})
}

// synchronous records that commits wait for one of the standbys.
func (c *threeHosts) synchronous(standbys ...string) {
	c.State.Sync = cluster.Sync{Method: cluster.SyncAny, Num: 1, Listed: len(standbys), Standbys: standbys}
}

// markDown gives a server the status down, which it has had for d.
func (c *threeHosts) markDown(backend string, d time.Duration) {
	c.backend(backend).Status, c.Known.Status[backend] = cluster.StatusDown, c.ago(d)
}

// dropAgent leaves a server without an agent. The member remains a voter.
func (c *threeHosts) dropAgent(backend string) {
	b := c.backend(backend)
	c.reports[b.Agent].Local, b.Agent = nil, ""
}

// lastReported sets the age of a member's last report.
func (c *threeHosts) lastReported(member string, d time.Duration) { c.reports[member].At = c.ago(d) }

// elected makes the leader's term d old, and removes the reports of the given members.
func (c *threeHosts) elected(d time.Duration, unreported ...string) {
	c.Since = c.ago(d)
	for _, member := range unreported {
		delete(c.reports, member)
	}
}

func (c *threeHosts) probe(member, backend string) *cluster.ProbeResult {
	probes := c.reports[member].Probes
	return &probes[slices.IndexFunc(probes, func(s cluster.ProbeResult) bool { return s.Backend == backend })]
}

// probes changes the probes of a server by the given members, or by all members if none is given.
func (c *threeHosts) probes(backend string, change func(*cluster.ProbeResult), members ...string) {
	for member := range c.reports {
		if len(members) == 0 || slices.Contains(members, member) {
			change(c.probe(member, backend))
		}
	}
}

// probeTimesOut is a change for threeHosts.probes. The server has not responded for d, but its host acknowledges packets.
func probeTimesOut(d time.Duration) func(*cluster.ProbeResult) {
	return func(s *cluster.ProbeResult) {
		s.Alive, s.Ready, s.Refused, s.Failures, s.Error = false, false, false, 1+int(d/time.Second), "timeout"
		s.Role, s.Streaming = cluster.RoleUnknown, false
		s.Evidence = cluster.Evidence{Unanswered: d, Answered: d + 100*time.Millisecond}
	}
}

// probeIsCut is like probeTimesOut, but the host acknowledges no packet.
func probeIsCut(d time.Duration) func(*cluster.ProbeResult) {
	return func(s *cluster.ProbeResult) {
		probeTimesOut(d)(s)
		s.Evidence.Unacknowledged = d
	}
}

// probeIsRefused is like probeTimesOut, but the host refuses connections.
func probeIsRefused(d time.Duration) func(*cluster.ProbeResult) {
	return func(s *cluster.ProbeResult) {
		probeTimesOut(d)(s)
		s.Refused, s.Error = true, "connection refused"
	}
}

// probeSucceeded is a change for threeHosts.probes. The last probe ran its query d ago.
func probeSucceeded(d time.Duration) func(*cluster.ProbeResult) {
	return func(s *cluster.ProbeResult) {
		s.Alive, s.Ready, s.Refused, s.Failures, s.Error, s.LoginRefused = true, true, false, 0, "", ""
		s.Age, s.Evidence = d, cluster.Evidence{Answered: d}
	}
}

func probeFindsStartup(s *cluster.ProbeResult) { s.Ready, s.StartsOrStops = false, true }
func probeIsRejected(s *cluster.ProbeResult)   { s.Ready, s.LoginRefused = false, "no pg_hba.conf entry" }
