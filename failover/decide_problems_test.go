package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// problemChangesIn returns a rule that runs a step of Decide and lists its commands, such as "h2+slow" for a problem
// that it records and "h2-slow" for one that it ends.
func problemChangesIn(step func(*pass)) func(*pass) string {
	return func(p *pass) string {
		step(p)
		var changes []string
		for _, c := range p.commands {
			changes = append(changes, c.Backend+map[bool]string{false: "+", true: "-"}[c.Off]+c.Problem.String())
		}
		return strings.Join(changes, " ")
	}
}

// recordOnlyProblem replaces the problems in the State.
func (c *threeHosts) recordOnlyProblem(backend string, kind cluster.ProblemKind, detail string) {
	c.State.Problems = []cluster.Problem{{Kind: kind, Backend: backend, Detail: detail, Since: c.ago(time.Hour)}}
}

func (c *threeHosts) reportFillingDisk(member, directory string) {
	c.local(member).Problems = []cluster.LocalProblem{{Kind: cluster.ProblemDiskFilling.String(), Detail: directory}}
}

func TestProblemsAreRecorded(t *testing.T) {
	rule := problemChangesIn(updateProblems)
	checkHostsVariants(t, rule, func(c *threeHosts) { c.reportFillingDisk("m2", "/data") }, []hostsVariant[string]{
		{"an agent reports a problem", nil, "h2+disk_filling"},
		{"it is recorded", func(c *threeHosts) { c.recordOnlyProblem("h2", cluster.ProblemDiskFilling, "/data") }, ""},
		{"it is recorded with another detail", func(c *threeHosts) { c.recordOnlyProblem("h2", cluster.ProblemDiskFilling, "/wal") }, "h2+disk_filling"},
		{"the server is waiting", func(c *threeHosts) { c.backend("h2").Status = cluster.StatusWaiting }, ""},
	})
	checkHostsVariants(t, rule, func(c *threeHosts) { c.probes("h2", probeIsRejected, "m3") }, []hostsVariant[string]{
		{"a server refuses a member's login", nil, "h2+login_refused"},
		{"it is waiting", func(c *threeHosts) { c.backend("h2").Status = cluster.StatusWaiting }, "h2+login_refused"},
		{"it is quarantined", func(c *threeHosts) { c.backend("h2").Status = cluster.StatusQuarantined }, ""},
		{"the problem is recorded for another member", func(c *threeHosts) { c.recordOnlyProblem("h2", cluster.ProblemLoginRefused, "m1") }, ""},
	})
	checkHostsVariants(t, rule, func(c *threeHosts) {
		c.local("m2").Server, c.local("m2").Trouble = cluster.ServerUnknown, "peer authentication failed"
	}, []hostsVariant[string]{
		{"an agent cannot query its running server", nil, "h2+agent_locked_out"},
		{"it names no error", func(c *threeHosts) { c.local("m2").Trouble = "" }, ""},
		{"it cannot inspect the postmaster", func(c *threeHosts) { c.local("m2").Postmaster = cluster.PostmasterUnknown }, ""},
		{"the error has not kept it from a query", func(c *threeHosts) { c.local("m2").Server = cluster.ServerStandby }, ""},
	})
	checkHostsVariants(t, rule, func(c *threeHosts) {
		c.local("m1").Stalled, c.Known.Stalled = []string{"h2"}, map[string]time.Time{"h2": c.ago(10 * time.Second)}
	}, []hostsVariant[string]{
		{"a standby has confirmed no WAL for 10 s", nil, "h2+not_streaming"},
		{"it has just stalled", func(c *threeHosts) { c.Known.Stalled = nil }, ""},
		{"it confirms WAL again", func(c *threeHosts) { c.local("m1").Stalled = nil }, ""},
	})
	checkHostsVariants(t, rule, func(c *threeHosts) {
		c.local("m2").Readiness = &cluster.Readiness{Defects: []cluster.Defect{{Blocks: cluster.CanStart, Text: "a library is missing"}}}
	}, []hostsVariant[string]{
		{"another defect is recorded", func(c *threeHosts) { c.recordOnlyProblem("h2", cluster.ProblemNotReady, "restart: no space") }, "h2+not_ready"},
	})
}

func TestProblemsOfReaders(t *testing.T) {
	const why = "h2 is too far behind"
	checkHostsVariants(t, problemChangesIn(updateProblems), func(c *threeHosts) {
		c.reports["m1"].NoReaders, c.reports["m2"].NoReaders = why, why
	}, []hostsVariant[string]{
		{"one member uses a standby for reads", nil, ""},
		{"none does", func(c *threeHosts) { c.reports["m3"].NoReaders = why }, "h1+no_readers"},
		{"that member is a witness", func(c *threeHosts) { c.reports["m3"].Witness = true }, "h1+no_readers"},
		{"it is unreachable", func(c *threeHosts) { c.lastReported("m3", time.Second) }, "h1+no_readers"},
		{"another reason is recorded", func(c *threeHosts) {
			c.reports["m3"].NoReaders = why
			c.recordOnlyProblem("h1", cluster.ProblemNoReaders, "h2 is down")
		}, "h1+no_readers"},
	})
}

func TestProblemsKeepTheirDetail(t *testing.T) {
	changed := func(p *pass) bool { return p.detailChanged(p.problems(p.state.Backend("h2"))[0], p.state.Problems[0]) }
	checkHostsVariants(t, changed, nil, []hostsVariant[bool]{
		{"the agent repeats its report", func(c *threeHosts) {
			c.reportFillingDisk("m2", "/data")
			c.recordOnlyProblem("h2", cluster.ProblemDiskFilling, "/data")
		}, false},
		{"a server without an agent refuses another member", func(c *threeHosts) {
			c.dropAgent("h2")
			c.probes("h2", probeIsRejected, "m3")
			c.recordOnlyProblem("h2", cluster.ProblemLoginRefused, "m1")
		}, false},
	})
}

func TestProblemsEnd(t *testing.T) {
	const ends = "h1-disk_filling"
	starts := func(member string) func(*threeHosts) {
		return func(c *threeHosts) { c.local(member).Server = cluster.ServerStarting }
	}
	checkHostsVariants(t, problemChangesIn(updateProblems), func(c *threeHosts) {
		c.recordOnlyProblem("h1", cluster.ProblemDiskFilling, "/data")
		c.Known.Troubled = map[cluster.Problem]time.Time{c.State.Problems[0].Key(): c.ago(30 * time.Second)}
	}, []hostsVariant[string]{
		{"a problem has been absent for 30 s", nil, ends},
		{"it has been absent for less", func(c *threeHosts) { c.Known.Troubled[c.State.Problems[0].Key()] = c.ago(29 * time.Second) }, ""},
		{"it has returned", func(c *threeHosts) { c.reportFillingDisk("m1", "/data") }, ""},
		{"the server has no agent", func(c *threeHosts) { c.dropAgent("h1") }, ends},
		{"the primary is starting", starts("m1"), ""},
		{"the server is a standby that is starting", func(c *threeHosts) { starts("m2")(c); c.State.Problems[0].Backend = "h2" }, "h2-disk_filling"},
		{"its probes have expired", func(c *threeHosts) { c.probes("h1", probeSucceeded(time.Minute)) }, ""},
		{"it has just crashed", (*threeHosts).killPrimaryServer, ""},
		{"its status is down", func(c *threeHosts) { c.markDown("h1", time.Minute) }, ""},
		{"it cannot write", func(c *threeHosts) { c.fillPrimaryDisk(time.Minute) }, ""},
		{"it refuses all logins", func(c *threeHosts) {
			c.local("m1").NewLogin = pgerrcode.UndefinedFile
			c.failWriteProbes(time.Minute, cluster.Failure{Step: cluster.StepLogin, Storage: true, SQLState: pgerrcode.UndefinedFile}, c.Voters...)
		}, ""},
		{"a server waits to be adopted", func(c *threeHosts) { c.recordOnlyProblem("h2", cluster.ProblemNotAdopted, "h2") }, ""},
		{"a server keeps commits", func(c *threeHosts) { c.recordOnlyProblem("h2", cluster.ProblemCommitsKept, "has commits") }, ""},
	})
}

func TestProblemsOfRebuild(t *testing.T) {
	const waits = "h3+recovery_waits"
	checkHostsVariants(t, problemChangesIn(reportStuckRebuilds), func(c *threeHosts) {
		b := c.backend("h3")
		b.Status, b.Rebuild, b.Recovery, c.State.Tolerance = cluster.StatusRecovering, true, &cluster.Recovery{ID: 1}, 3*time.Second
	}, []hostsVariant[string]{
		{"the rebuild makes progress", nil, ""},
		{"it does so again", func(c *threeHosts) { c.recordOnlyProblem("h3", cluster.ProblemRecoveryWaits, "no space") }, "h3-recovery_waits"},
		{"it has failed", func(c *threeHosts) { c.backend("h3").Recovery.Failed = "no space" }, waits},
		{"the agent is gone", func(c *threeHosts) { c.lastReported("m3", 5*time.Second) }, waits},
		{"it is silent within the tolerance", func(c *threeHosts) { c.lastReported("m3", 4*time.Second) }, ""},
		{"the server no longer has an agent", func(c *threeHosts) { c.dropAgent("h3") }, ""},
	})
}

func TestProblemsOfIdleStandby(t *testing.T) {
	notStreaming := func(p *pass) bool { return p.notStreaming(p.state.Backend("h2")) }
	shows := func(change func(*cluster.ProbeResult)) func(*threeHosts) {
		return func(c *threeHosts) { c.probes("h2", change) }
	}
	idle := func(c *threeHosts) {
		c.probes("h2", func(s *cluster.ProbeResult) { s.Streaming = false })
		c.Known.Idle = map[string]Idle{"h2": {Since: c.ago(2 * time.Minute)}}
	}
	grows := shows(func(s *cluster.ProbeResult) { s.LSN = 200 })
	newLeader := func(c *threeHosts) { c.Known.Idle = nil }
	checkHostsVariants(t, notStreaming, idle, []hostsVariant[bool]{
		{"a standby has received no WAL for two minutes", nil, true},
		{"it has been idle for less", func(c *threeHosts) { c.Known.Idle["h2"] = Idle{Since: c.ago(time.Minute)} }, false},
		{"the leader is new", newLeader, false},
		{"it restores WAL from the archive", grows, false},
		{"it streams", shows(func(s *cluster.ProbeResult) { s.Streaming = true }), false},
		{"it streams another timeline", shows(func(s *cluster.ProbeResult) { s.Streaming, s.Timeline = true, 2 }), true},
		{"it is restarting", shows(probeFindsStartup), false},
		{"it was promoted", shows(func(s *cluster.ProbeResult) { s.Role = cluster.RolePrimary }), false},
		{"it is not in service", func(c *threeHosts) { c.backend("h2").Status = cluster.StatusWaiting }, false},
		{"it has no agent", func(c *threeHosts) { c.dropAgent("h2") }, false},
		{"another tool manages failover", func(c *threeHosts) { c.Mode = ModeExternal }, false},
		{"the primary is down", func(c *threeHosts) { c.markDown("h1", time.Second) }, false},
		{"a switchover is in progress", (*threeHosts).beginSwitchover, false},
	})
	checkHostsVariants(t, notStreaming, func(c *threeHosts) {
		idle(c)
		c.recordOnlyProblem("h2", cluster.ProblemNotStreaming, "h1")
	}, []hostsVariant[bool]{
		{"the problem is recorded", nil, true},
		{"the standby's WAL grows", grows, false},
		{"a new leader has no position to compare", func(c *threeHosts) { grows(c); newLeader(c) }, true},
	})
}

func TestProblemsOfLostPrimary(t *testing.T) {
	const reported = "h1+not_replaced"
	rule := problemChangesIn(reportBlockedFailover)
	checkHostsVariants(t, rule, func(c *threeHosts) { c.State.FailoverOff = true; c.markDown("h1", 3*time.Second) }, []hostsVariant[string]{
		{"the primary has been down for 3 s, and failover is off", nil, reported},
		{"it has been down for less", func(c *threeHosts) { c.markDown("h1", 2*time.Second) }, ""},
		{"it is up", func(c *threeHosts) { c.backend("h1").Status = cluster.StatusUp }, ""},
		{"it is up, but cannot write", func(c *threeHosts) { c.backend("h1").Status = cluster.StatusUp; c.fillPrimaryDisk(time.Minute) }, reported},
		{"another tool manages failover", func(c *threeHosts) { c.Mode = ModeExternal }, ""},
		{"there has never been a primary", func(c *threeHosts) { c.State.Primary = "" }, ""},
	})
	checkHostsVariants(t, rule, func(c *threeHosts) {
		c.apply(cluster.Command{Kind: cluster.KindClearPrimary})
		c.killPrimaryServer()
		c.markDown("h1", time.Hour)
		c.State.MaxLoss = time.Minute
		c.State.Marks.Commits = &cluster.Commits{Seen: time.Hour, Until: time.Hour, Batches: []cluster.Batch{{End: 1 << 25, Since: time.Second}}}
	}, []hostsVariant[string]{
		{"all standbys of the former primary are beyond max_loss", nil, reported},
		{"that server responds again", func(c *threeHosts) { c.backend("h1").Status = cluster.StatusWaiting }, ""},
		{"the obstacle is another", func(c *threeHosts) { c.State.FailoverOff = true }, ""},
	})
	checkHostsVariants(t, rule, func(c *threeHosts) {
		c.apply(cluster.Command{Kind: cluster.KindRestored, Backend: "h1"})
		c.lastReported("m2", time.Second)
		c.lastReported("m3", time.Second)
	}, []hostsVariant[string]{
		{"the primary has lost WAL, and no standby is reachable", nil, reported},
		{"a failover is in progress", (*threeHosts).beginFailover, ""},
	})
}

// TestProvenProblemsEndAtOnce has a problem of h2 that was last seen two seconds ago.
func TestProvenProblemsEndAtOnce(t *testing.T) {
	had := func(kind cluster.ProblemKind, changes ...func(*threeHosts)) func(*threeHosts) {
		return func(c *threeHosts) {
			c.recordOnlyProblem("h2", kind, "detail")
			c.Known.Troubled = map[cluster.Problem]time.Time{c.State.Problems[0].Key(): c.ago(2 * time.Second)}
			for _, change := range changes {
				change(c)
			}
		}
	}
	checkHostsVariants(t, problemChangesIn(updateProblems), nil, []hostsVariant[string]{
		{"every member has logged in", had(cluster.ProblemLoginRefused), "h2-login_refused"},
		{"a member gets no response", had(cluster.ProblemLoginRefused, func(c *threeHosts) { c.probes("h2", probeTimesOut(time.Second), "m3") }), ""},
		{"a member is still refused", had(cluster.ProblemLoginRefused, func(c *threeHosts) { c.probe("m3", "h2").LoginRefused = "wrong password" }), ""},
		{"a member has yet to report to a new leader", had(cluster.ProblemLoginRefused, func(c *threeHosts) { c.elected(0, "m3") }), ""},
		{"the agent has queried the server", had(cluster.ProblemAgentLockedOut), "h2-agent_locked_out"},
		{"it has not", had(cluster.ProblemAgentLockedOut, func(c *threeHosts) { c.local("m2").Server = cluster.ServerUnknown }), ""},
		{"the standby streams", had(cluster.ProblemNotStreaming), "h2-not_streaming"},
		{"it confirms no WAL", had(cluster.ProblemNotStreaming, func(c *threeHosts) { c.local("m1").Stalled = []string{"h2"} }), ""},
		{"the primary is down", had(cluster.ProblemNotStreaming, func(c *threeHosts) { c.markDown("h1", 0) }), ""},
		{"a lost member does not count", had(cluster.ProblemLoginRefused, func(c *threeHosts) { c.lastReported("m3", time.Minute) }), "h2-login_refused"},
		{"the agent does not report", had(cluster.ProblemServerRestart, func(c *threeHosts) { c.reports["m2"].Local = nil }), ""},
		{"the agent has read the settings", had(cluster.ProblemServerRestart, func(c *threeHosts) { c.local("m2").Settings = map[string]string{} }), "h2-server_needs_restart"},
		{"it has just started", had(cluster.ProblemServerRestart, func(c *threeHosts) { c.local("m2").Settings = nil }), ""},
		{"a setting no longer weakens durability", had(cluster.ProblemDurability), "h2-durability"},
		{"its agent is silent", had(cluster.ProblemDurability, func(c *threeHosts) { c.reports["m2"].Local = nil }), ""},
		{"so is that of a void guarantee", had(cluster.ProblemGuaranteeVoid, func(c *threeHosts) { c.reports["m2"].Local = nil }), ""},
		{"the server has no agent any more", had(cluster.ProblemDurability, func(c *threeHosts) { c.dropAgent("h2") }), "h2-durability"},
		{"one quick response proves nothing", had(cluster.ProblemSlow), ""},
	})
}
