package failover

import (
	"testing"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// failWriteProbes has the writes of the members fail for d in the manner of f.
func (c *threeHosts) failWriteProbes(d time.Duration, f cluster.Failure, members ...string) {
	if f.Worked, f.Began = d, d; f.Step.Probed() {
		f.Backend, f.Timeline, f.Probed = "h1", 1, d
	}
	for _, member := range members {
		c.reports[member].Outcome = &cluster.Outcome{Failure: new(f)}
	}
}

// hangCommits has the commits of the members' write probes hang for d.
func (c *threeHosts) hangCommits(d time.Duration, members ...string) {
	c.failWriteProbes(d, cluster.Failure{Step: cluster.StepCommit, Hangs: true, Stuck: d}, members...)
}

// refuseWriteProbes has the primary refuse the writes of all members for d.
func (c *threeHosts) refuseWriteProbes(d time.Duration) {
	c.failWriteProbes(d, cluster.Failure{Step: cluster.StepWrite, SQLState: pgerrcode.ReadOnlySQLTransaction}, c.Voters...)
}

func (c *threeHosts) commitWriteProbe(member string, ago time.Duration) {
	c.reports[member].Outcome = &cluster.Outcome{Committed: ago}
}

func (c *threeHosts) writeFailure(member string) *cluster.Failure {
	return c.reports[member].Outcome.Failure
}

func TestOutageBegins(t *testing.T) {
	// A command that cluster.Apply rejects would replace the reason for waiting that the operator sees.
	attempted := func(p *pass) bool { recordOutageStart(p); return len(p.commands) > 0 || p.waiting != "" }
	hang := func(d time.Duration) func(*threeHosts) { return func(c *threeHosts) { c.hangCommits(d, c.Voters...) } }
	checkHostsVariants(t, attempted, func(c *threeHosts) {
		c.State.Tolerance = 3 * time.Second
		c.refuseWriteProbes(3 * time.Second)
	}, []hostsVariant[bool]{
		{"all writes have been refused for 3 s", nil, true},
		{"they have been refused for less", func(c *threeHosts) { c.refuseWriteProbes(2 * time.Second) }, false},
		{"they hang within the tolerance", hang(4 * time.Second), false},
		{"they hang beyond it", hang(5 * time.Second), true},
		{"they hang on a primary that is down", func(c *threeHosts) { hang(4 * time.Second)(c); c.markDown("h1", 0) }, true},
		{"an outage is recorded already", func(c *threeHosts) { c.State.Outage = &cluster.Outage{Since: c.ago(time.Minute)} }, false},
		{"there has never been a primary", func(c *threeHosts) { c.State.Primary = "" }, false},
		{"one member commits", func(c *threeHosts) { c.commitWriteProbe("m3", time.Second) }, false},
		{"that member is unreachable", func(c *threeHosts) { c.commitWriteProbe("m3", time.Second); c.lastReported("m3", time.Second) }, true},
		{"one member is a witness", func(c *threeHosts) { c.reports["m3"].Witness, c.reports["m3"].Outcome = true, nil }, true},
		{"only a witness is a reachable voter", func(c *threeHosts) { c.Voters, c.reports["m2"].Witness = []string{"m2"}, true }, false},
	})
	checkHostsVariants(t, attempted, func(c *threeHosts) {
		c.State.Tolerance = 3 * time.Second
		c.addVirtualIP("m1")
		c.refuseWriteProbes(3 * time.Second)
		c.commitWriteProbe("m3", time.Second)
	}, []hostsVariant[bool]{
		{"the writes of the virtual IP's holder are refused", nil, true},
		{"they hang within the tolerance", func(c *threeHosts) { c.hangCommits(4*time.Second, "m1") }, false},
		{"the virtual IP is for reads", (*threeHosts).useVirtualIPForReads, false},
		{"it is for replication", (*threeHosts).useVirtualIPForReplication, false},
	})
}

func TestOutageIsUpdatedAndEnds(t *testing.T) {
	const stays, updated, ends = "stays", "is updated", "ends"
	result := func(p *pass) string {
		switch updateOutage(p); {
		case p.state.Outage == nil:
			return ends
		case len(p.commands) > 0:
			return updated
		}
		return stays
	}
	pause := func(c *threeHosts) { c.State.Paused, c.reports["m1"].Outcome = &cluster.Pause{Since: c.Now}, nil }
	checkHostsVariants(t, result, func(c *threeHosts) {
		c.State.Outage = &cluster.Outage{Since: c.ago(time.Minute), Stated: c.ago(5 * time.Second), SQLState: pgerrcode.DiskFull}
		c.commitWriteProbe("m1", time.Second)
	}, []hostsVariant[string]{
		{"one member has committed", nil, ends},
		{"its commit is old", func(c *threeHosts) { c.commitWriteProbe("m1", 3*time.Second) }, stays},
		{"its next probe may be hanging", func(c *threeHosts) { c.reports["m1"].Outcome.Probing = tick }, stays},
		{"the primary is being replaced", (*threeHosts).beginFailover, stays},
		{"its DRBD disk is still full", func(c *threeHosts) {
			c.putPrimaryOnDRBD()
			c.local("m1").Storage, c.local("m1").RecentlyFull = "its disk is full", true
		}, stays},
		{"a pause keeps the members from probing", pause, ends},
		{"during the pause, the holder has yet to report", func(c *threeHosts) { pause(c); c.addVirtualIP("m3"); c.elected(0, "m3") }, stays},
		{"during the pause, the holder is unreachable", func(c *threeHosts) { pause(c); c.addVirtualIP("m3"); c.lastReported("m3", time.Second) }, updated},
		{"writes fail for another reason", func(c *threeHosts) { c.refuseWriteProbes(time.Minute) }, updated},
		{"the last reason is only 4 s old", func(c *threeHosts) { c.refuseWriteProbes(time.Minute); c.State.Outage.Stated = c.ago(4 * time.Second) }, stays},
	})
}

func TestOutageOfVirtualIP(t *testing.T) {
	type gap struct {
		why    cause.Code
		silent bool
	}
	rule := func(p *pass) gap {
		if g, found := p.gapAt(p.state.Addresses[0]); found {
			return gap{g.cause.Inner.Code, g.silent}
		}
		return gap{}
	}
	unassign := func(c *threeHosts) { c.State.Addresses[0].Holder = "" }
	checkHostsVariants(t, rule, func(c *threeHosts) { c.State.Tolerance = 3 * time.Second; c.addVirtualIP("m1") }, []hostsVariant[gap]{
		{"the holder works", nil, gap{}},
		{"it is silent", func(c *threeHosts) { c.lastReported("m1", time.Second) }, gap{cause.HolderUnreachable, true}},
		{"it is given up", func(c *threeHosts) { c.lastReported("m1", time.Minute) }, gap{cause.HolderUnreachable, false}},
		{"a majority cannot connect to the virtual IP", func(c *threeHosts) { c.missVirtualIP(time.Second) }, gap{cause.AddressUnreached, true}},
		{"it has no holder, and a member is fit", unassign, gap{}},
		{"it has no holder, and none is fit", func(c *threeHosts) { unassign(c); c.dropCarriers() }, gap{cause.NoHolder, false}},
	})
	lasted := func(p *pass) time.Duration { g, _ := p.gapAt(p.state.Addresses[0]); return p.in.Now.Sub(g.began) }
	checkHostsVariants(t, lasted, func(c *threeHosts) { c.addVirtualIP("m1"); c.refuseWriteProbes(time.Minute) }, []hostsVariant[time.Duration]{
		{"the holder's writes fail", nil, time.Minute},
		{"it got the virtual IP a second ago", func(c *threeHosts) { c.State.Addresses[0].Since = c.ago(time.Second) }, 4 * time.Second},
		{"the clock of an earlier leader was ahead", func(c *threeHosts) { c.State.Addresses[0].Since = c.Now.Add(time.Hour) }, time.Minute},
	})
}

func TestOutageBeforeElection(t *testing.T) {
	rule := func(p *pass) cause.Code {
		if g, found := p.gapWithoutLeader(); found {
			return g.cause.Code
		}
		return ""
	}
	change := func(ago time.Duration, outage bool) func(*threeHosts) {
		return func(c *threeHosts) {
			c.State.Changes = []cluster.Change{{At: c.ago(ago), From: "h1", To: "h1", Outage: outage}}
		}
	}
	alone := func(c *threeHosts) { c.Voters = []string{"m2"}; c.elected(time.Second, "m1", "m3") }
	checkHostsVariants(t, rule, func(c *threeHosts) {
		c.elected(time.Second)
		c.failWriteProbes(time.Minute, cluster.Failure{Step: cluster.StepNoLease}, c.Voters...)
	}, []hostsVariant[cause.Code]{
		{"no member had a lease before the election", nil, cause.NoMajority},
		{"the election was 10 s ago", func(c *threeHosts) { c.elected(10 * time.Second) }, ""},
		{"this leader has recorded the outage", change(0, true), ""},
		{"it has recorded another change", change(0, false), cause.NoMajority},
		{"an earlier leader has recorded an outage", change(time.Hour, true), cause.NoMajority},
		{"the clock of that leader was ahead", change(-time.Hour, true), cause.NoMajority},
		{"one member has no outcome", func(c *threeHosts) { c.reports["m3"].Outcome = nil }, ""},
		{"it has never failed", func(c *threeHosts) { c.commitWriteProbe("m3", time.Second) }, ""},
		{"it wrote again before the election", func(c *threeHosts) { c.writeFailure("m3").Ended = 2 * time.Second }, ""},
		{"it wrote again after the election", func(c *threeHosts) { c.writeFailure("m3").Ended = time.Millisecond }, cause.NoMajority},
		{"it was failing in a report from before the election", func(c *threeHosts) { c.lastReported("m3", 2*time.Second) }, cause.NoMajority},
		{"it wrote until shortly before the election", func(c *threeHosts) { c.writeFailure("m3").Worked = 3 * time.Second }, ""},
		{"only the leader has reported", func(c *threeHosts) { c.elected(time.Second, "m1", "m3") }, ""},
		{"the leader is the only voter", alone, cause.NotRunning},
		{"it is the only voter after a takeover", func(c *threeHosts) { alone(c); c.State.Takeovers = []cluster.Takeover{{Member: "m2"}} }, cause.NoMajority},
	})
}

func TestOutageCause(t *testing.T) {
	type why struct {
		code      cause.Code
		operation string
	}
	rule := func(p *pass) why {
		if c := p.causeOf("m2", p.in.Reports["m2"].Outcome.Failing()); c != nil {
			return why{c.Code, c.Operation}
		}
		return why{}
	}
	operation := func(kind cluster.OperationKind, phase cluster.Phase) func(*threeHosts) {
		return func(c *threeHosts) {
			c.State.Operation = &cluster.Operation{Kind: kind, Phase: phase, Old: "h1", Target: "h2"}
		}
	}
	waits := why{code: cause.CommitsWait}
	checkHostsVariants(t, rule, func(c *threeHosts) {
		c.hangCommits(time.Minute, "m2")
		c.writeFailure("m2").LSN, c.probe("m2", "h1").SyncNames = 100, "h3"
	}, []hostsVariant[why]{
		{"a flushed commit hangs with synchronous replication", nil, waits},
		{"replication is asynchronous", func(c *threeHosts) { c.probe("m2", "h1").SyncNames = "" }, why{}},
		{"the commit is not flushed", func(c *threeHosts) { c.local("m1").End = 99 }, why{}},
		{"the commit gets an error", func(c *threeHosts) { c.writeFailure("m2").Hangs = false }, why{}},
		{"the probe hangs before its commit", func(c *threeHosts) { c.writeFailure("m2").Step = cluster.StepWrite }, why{}},
		{"the agent cannot query the primary", func(c *threeHosts) { c.local("m1").Server = cluster.ServerHung }, why{}},
		{"the agent is unreachable", func(c *threeHosts) { c.lastReported("m1", time.Second) }, why{}},
		{"it has fenced the primary", func(c *threeHosts) { c.local("m1").Fenced = true }, why{code: cause.PrimaryFenced}},
		{"the primary is read-only by default", func(c *threeHosts) { c.local("m1").ReadOnly = true }, waits},
		{"it is, and refuses the write", func(c *threeHosts) { c.local("m1").ReadOnly = true; c.refuseWriteProbes(time.Minute) }, why{code: cause.ReadOnly}},
		{"a switchover drains the sessions", operation(cluster.Switchover, cluster.PhaseDrain), why{cause.OperationUnderWay, "switchover"}},
		{"it only writes a checkpoint", operation(cluster.Switchover, cluster.PhaseCheckpoint), waits},
		{"an upgrade drains the sessions", operation(cluster.MajorUpgrade, cluster.PhaseDrain), why{cause.OperationUnderWay, "major upgrade"}},
		{"the upgrade only writes a checkpoint", operation(cluster.MajorUpgrade, cluster.PhaseCheckpoint), waits},
	})
	after := why{cause.AfterOperation, "failover"}
	checkHostsVariants(t, rule, func(c *threeHosts) {
		c.hangCommits(time.Minute, "m2")
		c.State.Changes = []cluster.Change{{At: c.ago(time.Second), From: "h3", To: "h1", Kind: cluster.Failover}}
	}, []hostsVariant[why]{
		{"a failover has ended during the failure", nil, after},
		{"it had ended before", func(c *threeHosts) { c.State.Changes[0].At = c.ago(time.Hour) }, why{}},
		{"no operation caused the change", func(c *threeHosts) { c.State.Changes[0].Kind = cluster.OperationUnknown }, why{}},
		{"the new primary refuses the probe", func(c *threeHosts) { c.refuseWriteProbes(time.Minute) }, why{}},
		{"the old primary refused it, and the member knows no new one", func(c *threeHosts) {
			c.refuseWriteProbes(time.Minute)
			c.writeFailure("m2").Step = cluster.StepNoPrimary
		}, after},
	})
}
