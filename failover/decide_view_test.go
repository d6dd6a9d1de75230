package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

func TestViewAwaitsFirstReports(t *testing.T) {
	type waits struct{ briefly, forWorkInProgress bool }
	rule := func(p *pass) waits {
		agent := p.state.Backend("h1").Agent
		return waits{agent != "" && p.in.awaitsFirstReport(agent), p.in.yetToReport(agent)}
	}
	checkHostsVariants(t, rule, nil, []hostsVariant[waits]{
		{"the leader is 100 ms old", func(c *threeHosts) { c.elected(100*time.Millisecond, "m1") }, waits{true, true}},
		{"it is 500 ms old", func(c *threeHosts) { c.elected(500*time.Millisecond, "m1") }, waits{false, true}},
		{"it is a second old", func(c *threeHosts) { c.elected(time.Second, "m1") }, waits{}},
		{"the member has reported", func(c *threeHosts) { c.elected(100 * time.Millisecond) }, waits{}},
		{"the server has no agent", func(c *threeHosts) { c.elected(100 * time.Millisecond); c.dropAgent("h1") }, waits{}},
	})
}

func TestViewCountsCurrentProbes(t *testing.T) {
	reached := func(p *pass) [2]int { return [2]int{p.views["h1"].reached, p.views["h2"].reached} }
	checkHostsVariants(t, reached, nil, []hostsVariant[[2]int]{
		{"all members reach the primary and a standby", nil, [2]int{3, 3}},
		{"a member has stopped reporting", func(c *threeHosts) { c.lastReported("m3", time.Second) }, [2]int{2, 2}},
		{"a report predates the primary", func(c *threeHosts) { c.Known.PrimaryEpoch, c.reports["m3"].Epoch = 5, 4 }, [2]int{2, 3}},
		{"a probe has expired", func(c *threeHosts) { c.probe("m3", "h1").Age = 4 * time.Second }, [2]int{2, 3}},
		{"a probe went to a former address", func(c *threeHosts) { c.probe("m3", "h1").Address = "old:5432" }, [2]int{2, 3}},
		{"another backend had the address before", func(c *threeHosts) { c.probe("m3", "h3").Address = "h1:5432" }, [2]int{3, 3}},
	})
}

func TestViewShowsBestProbe(t *testing.T) {
	shown := func(p *pass) string { first, _, _ := strings.Cut(p.describeBackends(), ","); return first }
	checkHostsVariants(t, shown, func(c *threeHosts) { c.probes("h1", probeTimesOut(time.Millisecond), "m1") }, []hostsVariant[string]{
		{"one member gets no response", nil, "h1 is a primary of system 7 on timeline 1"},
		{"the last member has a newer probe", func(c *threeHosts) { s := c.probe("m3", "h1"); s.Age, s.Timeline = 0, 2 }, "h1 is a primary of system 7 on timeline 2"},
		{"its newer probe ran no query", func(c *threeHosts) { s := c.probe("m3", "h1"); s.Age, s.Ready = 0, false }, "h1 is a primary of system 7 on timeline 1"},
		{"no probe ran a query", func(c *threeHosts) { c.probes("h1", probeFindsStartup, "m2", "m3") }, "h1 is not ready"},
		{"no member gets a response", func(c *threeHosts) { c.probes("h1", probeTimesOut(time.Millisecond)) }, "h1 does not respond"},
		{"the server is down, although its sessions work", func(c *threeHosts) { c.local("m1").Processes = &cluster.ProcessEvidence{Frozen: time.Minute} }, "h1 does not respond"},
		{"all probes have expired", func(c *threeHosts) { c.probes("h1", probeSucceeded(time.Minute)) }, "h1 not probed yet"},
	})
}

func TestViewOfExternalFailover(t *testing.T) {
	fail := func(c *threeHosts, how func(*cluster.ProbeResult)) { c.probes("h1", how, "m2", "m3") }
	checkHostsVariants(t, func(p *pass) bool { return p.views["h1"].down }, func(c *threeHosts) { c.Mode = ModeExternal }, []hostsVariant[bool]{
		{"two members are refused once", func(c *threeHosts) { fail(c, probeIsRefused(time.Millisecond)) }, true},
		{"two time out once", func(c *threeHosts) { fail(c, probeTimesOut(time.Millisecond)) }, false},
		{"two time out twice", func(c *threeHosts) { fail(c, probeTimesOut(time.Second)) }, true},
		{"one is refused twice", func(c *threeHosts) { c.probes("h1", probeIsRefused(time.Second), "m2") }, false},
		{"a silence is tolerated", func(c *threeHosts) {
			c.Mode, c.State.Tolerance = ModePatroni, 3*time.Second
			fail(c, probeTimesOut(time.Second))
		}, false},
		{"a refusal is not", func(c *threeHosts) {
			c.Mode, c.State.Tolerance = ModePatroni, 3*time.Second
			fail(c, probeIsRefused(time.Second))
		}, true},
	})
}

func TestViewOfBlockedStandby(t *testing.T) {
	block := func(c *threeHosts) { c.block("h3", cluster.RejectedConnection, 9*time.Second, "m1", "m2") }
	checkHostsVariants(t, evidenceRow("h3"), block, []hostsVariant[cause.Code]{
		{"a majority cannot connect", nil, cause.NoNewConnections},
		{"an earlier row matches too", func(c *threeHosts) { c.local("m3").Processes = &cluster.ProcessEvidence{Frozen: time.Minute} }, cause.Suspended},
		{"it is the primary", func(c *threeHosts) { c.State.Primary = "h3" }, cause.NoNewConnections},
	})
	checkHostsVariants(t, func(p *pass) bool { return p.views["h3"].down }, block, []hostsVariant[bool]{
		{"a standby is down", nil, true},
		{"the primary is not, so that it can switch over", func(c *threeHosts) { c.State.Primary = "h3" }, false},
	})
}

func TestViewOfRejectedLogin(t *testing.T) {
	rejected := func(p *pass) bool { return p.evidence(p.state.Backend("h1"), p.views["h1"].probes).Views[0].Rejected }
	certificate := func(f cluster.CertificateFault) func(*threeHosts) {
		return func(c *threeHosts) {
			c.probe("m1", "h1").LoginRefused, c.reports["m1"].Certificates = "", []cluster.CertificateFault{f}
		}
	}
	checkHostsVariants(t, rejected, func(c *threeHosts) { c.probes("h1", probeIsRejected) }, []hostsVariant[bool]{
		{"the login is rejected", nil, true},
		{"an open session still works", func(c *threeHosts) { c.probe("m1", "h1").Ready = true }, false},
		{"the server no longer responds", func(c *threeHosts) { c.probes("h1", probeTimesOut(time.Second)) }, false},
		{"it is restarting", func(c *threeHosts) { c.probes("h1", probeFindsStartup) }, false},
		{"its certificate fails the verification", certificate(cluster.CertificateFault{Backend: "h1", Rejected: true}), true},
		{"its certificate expires soon", certificate(cluster.CertificateFault{Backend: "h1"}), false},
		{"another server's certificate fails", certificate(cluster.CertificateFault{Backend: "h2", Rejected: true}), false},
	})
}

func TestViewPrimaryDoesNotVouchForItself(t *testing.T) {
	checkHostsVariants(t, func(p *pass) bool { return p.someStandbyAdmits(p.state.Backend("h1")) }, func(c *threeHosts) { c.probes("h2", probeIsRejected) }, []hostsVariant[bool]{
		{"one standby admits the members", nil, true},
		{"only the primary does", func(c *threeHosts) { c.probes("h3", probeIsRejected) }, false},
	})
}

func TestViewAgentGone(t *testing.T) {
	gone := func(p *pass) bool { _, gone := p.agentGone(p.state.Backend("h1")); return gone }
	checkHostsVariants(t, gone, func(c *threeHosts) { c.lastReported("m1", time.Second) }, []hostsVariant[bool]{
		{"the member has stopped reporting", nil, true},
		{"it reports", func(c *threeHosts) { c.lastReported("m1", 0) }, false},
		{"there are two voters", func(c *threeHosts) { c.Voters = c.Voters[:2] }, false},
		{"the server has no agent", func(c *threeHosts) { c.dropAgent("h1") }, false},
	})
}

func TestViewAsksForProbes(t *testing.T) {
	asked := func(p *pass) string { return strings.Join(p.backendsToProbe(), " ") }
	timeout := probeTimesOut(time.Millisecond)
	checkHostsVariants(t, asked, nil, []hostsVariant[string]{
		{"all is well", nil, ""},
		{"a member does not reach a standby", func(c *threeHosts) { c.probes("h3", timeout, "m1") }, "h3"},
		{"that standby is marked down", func(c *threeHosts) { c.probes("h3", timeout, "m1"); c.markDown("h3", 0) }, ""},
		{"the evidence against it is complete", func(c *threeHosts) { c.probes("h3", probeIsRefused(time.Second)); c.dropAgent("h3") }, ""},
		{"the primary's member has just fallen silent", func(c *threeHosts) { c.lastReported("m1", time.Second) }, "h1"},
		{"it has been silent for long", func(c *threeHosts) { c.lastReported("m1", time.Minute) }, ""},
		{"a standby's member has just fallen silent", func(c *threeHosts) { c.lastReported("m3", time.Second) }, ""},
		{"the primary is down, and responds to some", func(c *threeHosts) { c.markDown("h1", time.Minute); c.probes("h1", timeout, "m3") }, "h1"},
		{"it responds to all", func(c *threeHosts) { c.markDown("h1", time.Minute) }, ""},
		{"it responds to none", func(c *threeHosts) { c.markDown("h1", time.Minute); c.probes("h1", timeout) }, ""},
		{"it is not marked down yet, and hangs", func(c *threeHosts) {
			c.probes("h1", timeout, "m3")
			c.local("m1").Processes = &cluster.ProcessEvidence{Frozen: time.Minute}
		}, ""},
		{"a switchover begins", (*threeHosts).beginSwitchover, ""},
		{"its target receives the last WAL", func(c *threeHosts) { c.beginSwitchover(); c.State.Operation.Phase = cluster.PhaseStop }, "h2"},
	})
	checkHostsVariants(t, asked, func(c *threeHosts) {
		c.markDown("h1", time.Second)
		c.local("m3").Age = 2 * time.Second
	}, []hostsVariant[string]{
		{"a standby was last inspected before the primary went down", nil, "h1"},
		{"it has been inspected since", func(c *threeHosts) { c.local("m3").Age = 0 }, ""},
		{"it was stopped", func(c *threeHosts) { c.local("m3").Server = cluster.ServerStopped }, ""},
		{"its member is silent", func(c *threeHosts) { c.lastReported("m3", time.Second) }, ""},
		{"the primary has been down for long", func(c *threeHosts) { c.markDown("h1", 10*time.Second); c.local("m3").Age = time.Minute }, ""},
		{"the primary has just come up", func(c *threeHosts) { c.backend("h1").Status = cluster.StatusUp }, ""},
		{"the server that went down is not the primary", func(c *threeHosts) { c.State.Primary = "h2" }, ""},
	})
}
