package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// These tests check the rows of the table of evidence (S4).

// evidenceRow returns a rule that names the row that matches a server, or returns "".
func evidenceRow(backend string) func(*pass) cause.Code {
	return func(p *pass) cause.Code {
		if why := p.views[backend].finding.Cause; why != nil {
			return why.Code
		}
		return ""
	}
}

func TestEvidenceShutDown(t *testing.T) {
	checkHostsVariants(t, evidenceRow("h1"), func(c *threeHosts) {
		l := c.local("m1")
		l.Server, l.Clean, l.Postmaster = cluster.ServerStopped, true, cluster.PostmasterStopping
	}, []hostsVariant[cause.Code]{
		{"the postmaster waits for the archiver", nil, cause.ShutDown},
		{"the shutdown checkpoint is not written yet", func(c *threeHosts) { c.local("m1").Clean = false }, ""},
		{"the postmaster has exited, and no probe has failed yet", func(c *threeHosts) { c.local("m1").Postmaster = cluster.PostmasterGone }, ""},
	})
}

func TestEvidenceNoProcess(t *testing.T) {
	checkHostsVariants(t, evidenceRow("h1"), func(c *threeHosts) {
		c.local("m1").Server, c.local("m1").Postmaster = cluster.ServerStopped, cluster.PostmasterGone
		c.probes("h1", probeIsRefused(time.Millisecond), "m2")
	}, []hostsVariant[cause.Code]{
		{"one member is refused", nil, cause.NoProcess},
		{"the refusal is newer than the inspection", func(c *threeHosts) { c.probe("m2", "h1").Age = 0 }, cause.NoProcess},
		{"a response is newer than the inspection", func(c *threeHosts) { c.probes("h1", probeSucceeded(time.Millisecond), "m3") }, ""},
		{"one probe times out", func(c *threeHosts) { c.probes("h1", probeTimesOut(time.Second), "m2") }, ""},
		{"all probes time out", func(c *threeHosts) { c.probes("h1", probeTimesOut(time.Second)) }, cause.NoProcess},
		{"the data directory is missing", func(c *threeHosts) { c.local("m1").Server = cluster.ServerMissing }, cause.NoProcess},
		{"the agent is working on the server", func(c *threeHosts) { c.local("m1").Server = cluster.ServerBusy }, ""},
		{"the agent cannot inspect the postmaster", func(c *threeHosts) { c.local("m1").Postmaster = cluster.PostmasterUnknown }, ""},
		{"sessions outlive a killed postmaster", func(c *threeHosts) {
			c.local("m1").Server, c.local("m1").Postmaster = cluster.ServerPrimary, cluster.PostmasterKilled
			c.probes("h1", probeSucceeded(time.Millisecond), "m3")
		}, cause.PostmasterExited},
	})
}

func TestEvidenceRefused(t *testing.T) {
	checkHostsVariants(t, evidenceRow("h1"), func(c *threeHosts) {
		c.probes("h1", probeIsRefused(500*time.Millisecond), "m2", "m3")
		c.local("m1").Age = 600 * time.Millisecond
	}, []hostsVariant[cause.Code]{
		{"two members are refused", nil, cause.Refused},
		{"one is refused, and one times out", func(c *threeHosts) { c.probes("h1", probeTimesOut(time.Millisecond), "m3") }, ""},
		{"one is refused, and one times out twice", func(c *threeHosts) { c.probes("h1", probeTimesOut(time.Second), "m3") }, cause.Refused},
		{"two time out twice", func(c *threeHosts) { c.probes("h1", probeTimesOut(time.Second), "m2", "m3"); c.dropAgent("h1") }, ""},
		{"only one fails, but twice", func(c *threeHosts) {
			c.probe("m2", "h1").Failures = 2
			c.probes("h1", probeSucceeded(time.Second), "m3")
		}, ""},
		{"the agent has seen it running since", func(c *threeHosts) { c.local("m1").Age = 400 * time.Millisecond }, ""},
		{"the agent has had no time to report the stop", func(c *threeHosts) { c.probes("h1", probeIsRefused(200*time.Millisecond), "m2", "m3") }, ""},
		{"it is shutting down", func(c *threeHosts) { c.local("m1").Postmaster = cluster.PostmasterStopping }, ""},
		{"a new leader has no report of the agent", func(c *threeHosts) { c.elected(300*time.Millisecond, "m1") }, ""},
		{"a new leader has that report", func(c *threeHosts) { c.elected(300 * time.Millisecond) }, cause.Refused},
		{"a new leader expects no such report", func(c *threeHosts) { c.elected(300 * time.Millisecond); c.dropAgent("h1") }, cause.Refused},
		{"the leader has waited for that report", func(c *threeHosts) { c.elected(time.Second, "m1") }, cause.Refused},
	})
}

func TestEvidenceHostLost(t *testing.T) {
	lose := func(c *threeHosts, member, server time.Duration) {
		c.lastReported("m1", member)
		c.probes("h1", probeIsCut(server))
	}
	const shortOfFive = 4500 * time.Millisecond
	checkHostsVariants(t, evidenceRow("h1"), func(c *threeHosts) {
		c.State.Tolerance = 3 * time.Second
		lose(c, 6*time.Second, 6*time.Second)
	}, []hostsVariant[cause.Code]{
		{"the host and its member are silent", nil, cause.HostAndMemberLost},
		{"the member has not given up", func(c *threeHosts) { c.lastReported("m1", 4*time.Second) }, cause.Slow},
		{"the member has no vote", func(c *threeHosts) { c.Voters = []string{"m2", "m3", "m4"} }, cause.Slow},
		{"the member reports, and nothing is tolerated", func(c *threeHosts) { c.State.Tolerance = 0; c.lastReported("m1", 0); c.reports["m1"].Local = nil }, cause.Slow},
		{"the host acknowledges the packets of one member", func(c *threeHosts) { c.probes("h1", probeTimesOut(6*time.Second), "m3") }, cause.Slow},
		{"a standby has heard from the server", func(c *threeHosts) { c.Known.Heard = c.ago(time.Second) }, cause.Slow},
		{"the member's silence confirms a shorter one of the host", func(c *threeHosts) { lose(c, 6*time.Second, shortOfFive) }, cause.HostAndMemberLost},
		{"a member that was long gone does not", func(c *threeHosts) { lose(c, time.Minute, shortOfFive) }, cause.Slow},
		{"without a tolerance, one second is enough", func(c *threeHosts) { c.State.Tolerance = 0; lose(c, time.Minute, time.Second) }, cause.HostAndMemberLost},
		{"so it is for a server that is down", func(c *threeHosts) { c.markDown("h1", 0); lose(c, time.Second, time.Second) }, cause.HostAndMemberLost},
		{"and for a former primary", func(c *threeHosts) { c.State.Primary = "h2"; lose(c, time.Second, time.Second) }, cause.HostAndMemberLost},
		{"and after a takeover", func(c *threeHosts) {
			c.Voters, c.State.Takeovers = []string{"m2"}, []cluster.Takeover{{Member: "m2", Off: []string{"m1", "m3"}}}
			lose(c, time.Second, time.Second)
		}, cause.LeftBehind},
		{"the server has no agent", func(c *threeHosts) { c.dropAgent("h1") }, cause.HostLost},
		{"it has no agent, and is silent for under 5 s", func(c *threeHosts) { c.dropAgent("h1"); lose(c, 0, shortOfFive) }, cause.Slow},
		{"it has no agent, and responds to one member", func(c *threeHosts) {
			c.dropAgent("h1")
			c.lastReported("m1", 0)
			c.probes("h1", probeSucceeded(time.Second), "m1")
		}, ""},
	})
}

func TestEvidenceStandbyLost(t *testing.T) {
	checkHostsVariants(t, evidenceRow("h3"), func(c *threeHosts) {
		c.lastReported("m3", time.Second)
		c.probes("h3", probeIsCut(time.Second))
	}, []hostsVariant[cause.Code]{
		{"the other standby hears from the primary", func(c *threeHosts) { c.Known.Heard = c.Now }, cause.HostAndMemberLost},
	})
}

func TestEvidenceSuspended(t *testing.T) {
	suspend := func(c *threeHosts) { c.local("m1").Processes = &cluster.ProcessEvidence{Frozen: 4 * time.Second} }
	checkHostsVariants(t, evidenceRow("h1"), suspend, []hostsVariant[cause.Code]{
		{"the postmaster is suspended", nil, cause.Suspended},
		{"for less than hung_after", func(c *threeHosts) { c.local("m1").Processes.Frozen = 2 * time.Second }, ""},
		{"the server has just been promoted", func(c *threeHosts) { c.Known.Promoted = c.ago(time.Second) }, ""},
		{"another server has just been promoted", func(c *threeHosts) { c.State.Primary, c.Known.Promoted = "h2", c.ago(time.Second) }, cause.Suspended},
	})
}

func TestEvidenceCutOff(t *testing.T) {
	const old = 3200 * time.Millisecond // longer than hung_after, but a probe of that age still counts
	checkHostsVariants(t, evidenceRow("h1"), func(c *threeHosts) {
		c.probes("h1", probeTimesOut(4*time.Second), "m1")
		c.probes("h1", probeIsCut(4*time.Second), "m2")
		c.probes("h1", probeIsRefused(4*time.Second), "m3")
	}, []hostsVariant[cause.Code]{
		{"a firewall drops one member's packets and refuses another", nil, cause.CutOff},
		{"the second member only times out", func(c *threeHosts) { c.probes("h1", probeTimesOut(4*time.Second), "m3") }, cause.Slow},
		{"it has only just been refused", func(c *threeHosts) { c.probe("m3", "h1").Evidence.Unanswered = time.Second }, cause.Slow},
		{"it was refused before the postmaster started", func(c *threeHosts) { c.probe("m3", "h1").Age, c.Known.Runs["h1"] = old, c.ago(3*time.Second) }, cause.Slow},
		{"no probe of it has failed yet", func(c *threeHosts) {
			c.probes("h1", probeSucceeded(old), "m3")
			c.probe("m3", "h1").Evidence.Unacknowledged = 3 * time.Second
		}, cause.Slow},
		{"the third member gets responses", func(c *threeHosts) { c.probes("h1", probeSucceeded(time.Second), "m1") }, ""},
		{"the postmaster has just started", func(c *threeHosts) { c.Known.Runs["h1"] = c.ago(time.Second) }, cause.Slow},
	})
}

func TestEvidenceAdmitsNoMember(t *testing.T) {
	full := func(s *cluster.ProbeResult) { s.LoginRefused, s.Error = "", "too many connections" }
	checkHostsVariants(t, evidenceRow("h1"), func(c *threeHosts) {
		c.markDown("h1", time.Minute)
		c.probes("h1", probeIsRejected)
	}, []hostsVariant[cause.Code]{
		{"a failed primary has returned and rejects the members", nil, cause.AdmitsNoMember},
		{"it has not failed", func(c *threeHosts) { c.backend("h1").Status = cluster.StatusUp }, ""},
		{"it has been replaced", func(c *threeHosts) { c.State.Primary = "h2" }, ""},
		{"it admits one member", func(c *threeHosts) { c.probes("h1", probeSucceeded(time.Second), "m1") }, ""},
		{"it rejects only one member", func(c *threeHosts) { c.probes("h1", full, "m1", "m2") }, ""},
		{"its agent has had no time to repair the rules", func(c *threeHosts) { c.Known.Runs["h1"] = c.ago(time.Second) }, ""},
		{"it has no agent", func(c *threeHosts) { c.dropAgent("h1") }, cause.AdmitsNoMember},
		{"each standby rejects a member too", func(c *threeHosts) { c.probes("h2", probeIsRejected, "m1"); c.probes("h3", probeIsRejected, "m1") }, ""},
		{"the standbys are starting", func(c *threeHosts) { c.probes("h2", probeFindsStartup); c.probes("h3", probeFindsStartup) }, ""},
	})
}

func TestEvidenceHung(t *testing.T) {
	diskHangs := func(c *threeHosts) {
		l := c.local("m1")
		l.Server, l.Postmaster, l.Processes = cluster.ServerHung, cluster.PostmasterUnknown, nil
	}
	checkHostsVariants(t, evidenceRow("h1"), func(c *threeHosts) {
		c.probes("h1", probeTimesOut(4*time.Second))
		c.local("m1").Processes = &cluster.ProcessEvidence{Unanswered: 4 * time.Second, Answered: 5 * time.Second, Idle: 4 * time.Second}
	}, []hostsVariant[cause.Code]{
		{"the process that received the probe sleeps", nil, cause.HungIdle},
		{"the process works", func(c *threeHosts) { c.local("m1").Processes.Idle = 0 }, cause.SlowBusy},
		{"the server has responded to its agent", func(c *threeHosts) { c.local("m1").Processes.Answered = time.Second }, ""},
		{"the probes of a majority have not failed yet", func(c *threeHosts) { c.probes("h1", probeSucceeded(3200*time.Millisecond), "m2", "m3") }, ""},
		{"the server is shutting down", func(c *threeHosts) { c.local("m1").Postmaster = cluster.PostmasterStopping }, ""},
		{"the agent knows nothing of the processes", func(c *threeHosts) { c.local("m1").Processes = nil }, cause.Slow},
		{"the data directory hangs", diskHangs, cause.Hung},
		{"it hangs, and the silence is short", func(c *threeHosts) { diskHangs(c); c.probes("h1", probeTimesOut(2*time.Second)) }, ""},
		{"it hangs, and health.retries is not used up", func(c *threeHosts) { diskHangs(c); c.Retries = 5 }, ""},
		{"the inspection has failed", func(c *threeHosts) { diskHangs(c); c.local("m1").Server = cluster.ServerUnknown }, cause.Slow},
		{"there is no agent for 30 s", func(c *threeHosts) { c.dropAgent("h1"); c.probes("h1", probeTimesOut(30*time.Second)) }, cause.HungWithoutAgent},
	})
}

func TestEvidenceHostFrozen(t *testing.T) {
	checkHostsVariants(t, evidenceRow("h1"), func(c *threeHosts) {
		c.lastReported("m1", 5*time.Second)
		c.probes("h1", probeTimesOut(5*time.Second))
		c.Known.Heard = c.ago(5 * time.Second)
	}, []hostsVariant[cause.Code]{
		{"only the kernel responds", nil, cause.HostFrozen},
		{"for less than hung_after and a second", func(c *threeHosts) { c.probes("h1", probeTimesOut(3500*time.Millisecond)) }, cause.Slow},
		{"the member has just fallen silent", func(c *threeHosts) { c.lastReported("m1", time.Second) }, cause.Slow},
		{"one member's packets are not acknowledged", func(c *threeHosts) { c.probe("m3", "h1").Evidence.Unacknowledged = time.Second / 2 }, cause.Slow},
		{"one member has only just asked", func(c *threeHosts) { c.probe("m3", "h1").Evidence.Unanswered = time.Second }, cause.Slow},
		{"a standby still hears from it", func(c *threeHosts) { c.Known.Heard = c.ago(time.Second) }, cause.Slow},
		{"no standby was streaming", func(c *threeHosts) { c.Known.Heard = time.Time{} }, cause.Slow},
		{"it is not the primary, and so sends nothing", func(c *threeHosts) { c.State.Primary = "h2" }, cause.HostFrozen},
		{"a silent standby may have heard from it", func(c *threeHosts) { c.probes("h3", probeTimesOut(4*time.Second)) }, cause.Slow},
		{"that standby has never responded to one member", func(c *threeHosts) {
			c.probes("h3", probeTimesOut(4*time.Second))
			c.probe("m2", "h3").Evidence.Answered = 0
		}, cause.Slow},
		{"that standby is down", func(c *threeHosts) { c.probes("h3", probeTimesOut(4*time.Second)); c.markDown("h3", time.Second) }, cause.HostFrozen},
	})
}

func TestEvidenceNoLogins(t *testing.T) {
	checkHostsVariants(t, evidenceRow("h1"), func(c *threeHosts) {
		c.probes("h1", func(s *cluster.ProbeResult) { s.Evidence.NoLogin = 30 * time.Second }, "m2", "m3")
	}, []hostsVariant[cause.Code]{
		{"the logins of two members hang", nil, cause.NoLogins},
		{"the server is shutting down", func(c *threeHosts) { c.local("m1").Postmaster = cluster.PostmasterStopping }, ""},
		{"it has no agent", func(c *threeHosts) { c.dropAgent("h1") }, cause.NoLoginsWithoutAgent},
		{"it has no agent, and only one login hangs", func(c *threeHosts) { c.dropAgent("h1"); c.probe("m3", "h1").Evidence.NoLogin = 0 }, cause.NoLogins},
	})
}

func TestEvidenceQuotesErrors(t *testing.T) {
	quoted := func(p *pass) string { return strings.Join(p.views["h1"].finding.Cause.Errors, ", ") }
	checkHostsVariants(t, quoted, func(c *threeHosts) {
		c.local("m1").Postmaster = cluster.PostmasterKilled
		c.probes("h1", probeIsRefused(time.Second), "m1", "m2")
	}, []hostsVariant[string]{
		{"two members have the same error", nil, "connection refused"},
		{"a third has another", func(c *threeHosts) { c.probes("h1", probeTimesOut(time.Second), "m3") }, "connection refused, timeout"},
		{"a third has a response with an error", func(c *threeHosts) { s := c.probe("m3", "h1"); s.Ready, s.Error = false, "too many connections" }, "connection refused"},
		{"a report has no text", func(c *threeHosts) { c.probe("m2", "h1").Error = "" }, "connection refused"},
	})
}
