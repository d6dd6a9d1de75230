package failover

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// An opScene lists the events that lead to one situation in a failover or switchover. Each method returns a longer
// copy, so the rows of a table can share a base. The words of reports and commands are those of TestDecide.
type opScene []func(*opCluster)

// opHealthy is a cluster whose primary h1 and standbys h2 and h3 have worked for an hour. Their WAL ends at 100.
var opHealthy = opScene{}.server("h1", "primary").server("h2", "standby").server("h3", "standby")

// opCluster is the cluster on which the events of a scene act. Its maps are indexed by backend name.
type opCluster struct {
	script
	t      *testing.T
	in     Input
	items  map[string][]string // what the member on the host reports besides its probes; the first is the agent's report
	probes map[string]string
	edits  map[string][]func(*cluster.Report)
	final  map[string]*cluster.Reported // the last report of a member that has stopped reporting, or nil if it has sent none
}

func (s opScene) then(event func(*opCluster)) opScene { return append(slices.Clip(s), event) }

// server sets the report of a server's agent, and the probes that such a server normally yields.
func (s opScene) server(host, local string) opScene {
	probe, _, _ := strings.Cut(local, " ")
	if !slices.Contains([]string{"primary", "standby", "starting"}, probe) {
		probe = "refused"
	}
	return s.then(func(c *opCluster) { c.items[host] = []string{"local " + local} }).probed(host, probe)
}

// probed sets the result of all members' probes of a server.
func (s opScene) probed(host, probe string) opScene {
	return s.then(func(c *opCluster) { c.probes[host] = probe })
}

// says adds an item to the reports of the member on a host.
func (s opScene) says(host, item string) opScene {
	return s.then(func(c *opCluster) { c.items[host] = append(c.items[host], item) })
}

// report changes the reports of the member on a host in a way for which the scripts have no word.
func (s opScene) report(host string, edit func(*cluster.Report)) opScene {
	return s.then(func(c *opCluster) { c.edits[host] = append(c.edits[host], edit) })
}

// outdated makes the progress that an agent reports belong to an earlier operation.
func (s opScene) outdated(host string) opScene {
	return s.report(host, func(r *cluster.Report) { r.Local.Operation-- })
}

// unready marks the probes of a server as failed, but leaves their details. Package health sends no role with a failed
// probe. The rules check Ready as a second safeguard, and this event tests that safeguard.
func (s opScene) unready(host string) opScene {
	for _, member := range []string{"h1", "h2", "h3"} {
		s = s.report(member, func(r *cluster.Report) {
			r.Probes[slices.IndexFunc(r.Probes, func(p cluster.ProbeResult) bool { return p.Backend == host })].Ready = false
		})
	}
	return s
}

// mute ends the reports of the member on a host. The last one is a second old.
func (s opScene) mute(host string) opScene {
	return s.then(func(c *opCluster) {
		r := c.reportFrom(host)
		r.At = r.At.Add(-time.Second)
		c.final[host] = &r
	})
}

// elected begins a new leadership. The members on the given hosts do not report to that leader.
func (s opScene) elected(unheard ...string) opScene {
	return s.then(func(c *opCluster) {
		c.since, c.known.Logs = c.now, nil
		for _, host := range unheard {
			c.final[host] = nil
		}
	})
}

// after lets the leader receive the reports, and then lets time pass.
func (s opScene) after(d time.Duration) opScene {
	return s.then(func(c *opCluster) { c.hear(); c.now = c.now.Add(d) })
}

func (s opScene) operator(lines ...string) opScene {
	return s.then(func(c *opCluster) { c.operator(c.t, &datadriven.TestData{Input: strings.Join(lines, "\n")}) })
}

func (s opScene) apply(command cluster.Command) opScene {
	return s.then(func(c *opCluster) {
		command := command
		command.At, command.Expect = c.now, c.state.Epoch
		c.state = applyAll(c.t, c.state, []cluster.Command{command})
		c.learn()
	})
}

func (s opScene) state(edit func(*cluster.State)) opScene {
	return s.then(func(c *opCluster) {
		c.state.Backends = slices.Clone(c.state.Backends)
		edit(&c.state)
		c.learn()
	})
}

func (s opScene) input(edit func(*Input)) opScene {
	return s.then(func(c *opCluster) { edit(&c.in) })
}

func (s opScene) status(host string, status cluster.Status) opScene {
	return s.apply(cluster.Command{Kind: cluster.KindSetStatus, Backend: host, Status: status})
}

func (s opScene) markedForRebuild(host string) opScene {
	return s.state(func(s *cluster.State) { s.Backend(host).Rebuild = true })
}

func (s opScene) priorityZero(host string) opScene {
	return s.state(func(s *cluster.State) { s.Backend(host).Preference.Rank = -cluster.DefaultPriority })
}

func (s opScene) lossAccepted(host string) opScene {
	return s.state(func(s *cluster.State) { s.Successor = host })
}

// tolerant sets failover.tolerance to a minute.
func (s opScene) tolerant() opScene {
	return s.state(func(s *cluster.State) { s.Tolerance = time.Minute })
}

func (s opScene) inOutage() opScene {
	return s.state(func(s *cluster.State) { s.Outage = &cluster.Outage{Since: testStart} })
}

// onDRBD puts h1 and h2 on one DRBD disk.
func (s opScene) onDRBD() opScene {
	return s.state(func(s *cluster.State) {
		s.Disk = &diskowner.Disk{Hosts: []string{"h1", "h2"}, Holder: "h1", Term: 1, Current: []string{"h1", "h2"}}
	})
}

// takenOver records that an operator has continued on h2 without h1.
func (s opScene) takenOver() opScene {
	return s.mute("h1").input(func(in *Input) { in.Voters = in.Voters[1:] }).state(func(s *cluster.State) {
		s.Takeovers = []cluster.Takeover{{Member: "m2", Off: []string{"m1"}, Manual: true}}
	})
}

// diskFull makes the write probes fail on h1 for 20 s.
func (s opScene) diskFull() opScene {
	return s.server("h1", "primary full").says("h1", "writes write=20 storage")
}

func (s opScene) withoutPrimary() opScene {
	return s.apply(cluster.Command{Kind: cluster.KindClearPrimary})
}

// restored records that h1 has lost WAL which h2 has.
func (s opScene) restored() opScene {
	return s.apply(cluster.Command{Kind: cluster.KindRestored, Backend: "h1", Cause: &cause.Cause{Code: cause.LostSentWAL, Standby: "h2"}})
}

var opBeginFailover = cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Failover, Backend: "h1"}

// failover begins a failover, and lets its barrier pass.
func (s opScene) failover() opScene { return s.apply(opBeginFailover).operator("advance detach") }

func (s opScene) aborted() opScene { return s.apply(cluster.Command{Kind: cluster.KindEnd}) }

// stopping brings the planned operation that the command begins to PhaseStop.
func (s opScene) stopping(command string) opScene {
	return s.operator(command, "advance drain", "advance barrier", "advance stop")
}

func (s opScene) promoting(host string) opScene {
	return s.apply(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: host})
}

// converting brings an upgrade with the target h2 to PhaseConvert.
func (s opScene) converting() opScene {
	return s.stopping("upgrade h2").server("h1", "busy clean").operator("advance convert")
}

// committed commits such an upgrade, with the system identifier 8.
func (s opScene) committed() opScene {
	return s.converting().apply(cluster.Command{Kind: cluster.KindUpgraded, SystemID: 8, Timeline: 1})
}

// upgraded ends such an upgrade. No standby has been rebuilt yet.
func (s opScene) upgraded() opScene {
	return s.committed().apply(cluster.Command{Kind: cluster.KindAdoptPrimary, Backend: "h1", SystemID: 8, Timeline: 1})
}

func (c *opCluster) reportFrom(host string) cluster.Reported {
	member := "m" + host[1:]
	items := append([]string{"h1 " + c.probes["h1"], "h2 " + c.probes["h2"], "h3 " + c.probes["h3"]}, c.items[host]...)
	r := c.parseReports(c.t, &datadriven.TestData{Input: member + ":" + strings.Join(items, ",")})[member]
	for _, edit := range c.edits[host] {
		edit(&r.Report)
	}
	return r
}

func (c *opCluster) hear() {
	c.in.Reports = map[string]cluster.Reported{}
	for host := range c.items {
		if r, ended := c.final[host]; !ended {
			c.in.Reports["m"+host[1:]] = c.reportFrom(host)
		} else if r != nil {
			c.in.Reports[r.Member] = *r
		}
	}
	c.known = c.known.Hear(&c.state, c.in.Reports, c.since, c.now)
}

// pass returns the working data with which Decide would begin in the scene. The settings have their defaults.
func (s opScene) pass(t *testing.T) *pass {
	d := Default()
	c := &opCluster{
		t: t, items: map[string][]string{}, probes: map[string]string{}, edits: map[string][]func(*cluster.Report){}, final: map[string]*cluster.Reported{},
		script: script{now: testStart, since: testStart},
		in: Input{
			Self: "m3", Voters: []string{"m1", "m2", "m3"}, Mode: ModeManaged, Retries: 1, Interval: time.Second, Timeout: time.Second, Drain: time.Second,
			StartWait: d.StartWait, RestartWait: d.RestartWait, PromoteWait: d.PromoteWait, StopWait: d.StopWait, DiskWait: d.DiskWait, HungAfter: d.HungAfter,
		},
	}
	c.state = cluster.State{Epoch: 1, Format: cluster.Format, Primary: "h1", Timeline: 1, SystemID: 7}
	for _, n := range []string{"1", "2", "3"} {
		b := cluster.Backend{Name: "h" + n, Address: "h" + n + ":5432", Agent: "m" + n, Status: cluster.StatusUp, Role: cluster.RoleStandby}
		c.state.Backends = append(c.state.Backends, b)
	}
	c.state.Backends[0].Role = cluster.RolePrimary
	c.learn()
	c.now = c.now.Add(time.Hour)
	for _, event := range s {
		event(c)
	}
	c.hear()
	c.in.Now, c.in.Since, c.in.State, c.in.Known = c.now, c.since, &c.state, c.known
	p := &pass{in: c.in, state: c.state}
	p.views = p.mergeReports()
	return p
}

// An opCase is one row in the table of a rule. If want ends in "...", it is only the beginning of the result.
type opCase struct {
	name  string
	scene opScene
	want  string
}

// checkOpRule compares the printed result of a rule in each scene.
func checkOpRule[T any](t *testing.T, rule func(*pass) T, cases []opCase) {
	t.Helper()
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			got := fmt.Sprint(rule(c.scene.pass(t)))
			if prefix, open := strings.CutSuffix(c.want, "..."); got != c.want && (!open || !strings.HasPrefix(got, prefix)) {
				t.Errorf("result = %q, want %q", got, c.want)
			}
		})
	}
}

// checkOpStep compares the commands of a step of Decide in each scene, or its reason to wait if there are none.
func checkOpStep(t *testing.T, step func(*pass), cases []opCase) {
	t.Helper()
	checkOpRule(t, func(p *pass) string {
		if step(p); len(p.commands) == 0 {
			return p.waiting
		}
		var all []string
		for _, c := range p.commands {
			all = append(all, c.String())
		}
		return strings.Join(all, "; ")
	}, cases)
}

// checkOpServer is like checkOpRule, for a rule about one server.
func checkOpServer[T any](t *testing.T, host string, rule func(*pass, *cluster.Backend) T, cases []opCase) {
	t.Helper()
	checkOpRule(t, func(p *pass) T { return rule(p, p.state.Backend(host)) }, cases)
}

// checkOpCurrent is like checkOpRule, for a rule about the current operation.
func checkOpCurrent[T any](t *testing.T, rule func(*pass, *cluster.Operation) T, cases []opCase) {
	t.Helper()
	checkOpRule(t, func(p *pass) T { return rule(p, p.state.Operation) }, cases)
}
