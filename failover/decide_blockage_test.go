package failover

import (
	"fmt"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// block gives the members a blockage of new connections to a server.
func (c *threeHosts) block(backend string, of cluster.Traffic, d time.Duration, members ...string) {
	c.probes(backend, func(s *cluster.ProbeResult) { s.Evidence.Blockage = cluster.Blockage{Of: of, For: d} }, members...)
}

// blockLinks gives the members a blockage on their links to another member.
func (c *threeHosts) blockLinks(to string, b cluster.Blockage, members ...string) {
	for _, member := range members {
		r := c.reports[member]
		r.MemberLinks = append(r.MemberLinks, cluster.MemberLink{To: to, Address: to + ":9000", State: cluster.LinkUp, Blockage: b})
	}
}

// blockPrimary keeps m2 and m3 from opening a connection to h1.
func (c *threeHosts) blockPrimary() {
	c.block("h1", cluster.RejectedConnection, 9*time.Second, "m2", "m3")
}

func blockageCode(why *cause.Cause) cause.Code {
	if why == nil {
		return ""
	}
	return why.Code
}

func TestBlockageEvidence(t *testing.T) {
	const blocked = cause.NoNewConnections
	rule := func(p *pass) cause.Code { return blockageCode(p.views["h1"].finding.Cause) }
	drop := func(c *threeHosts) { c.block("h1", cluster.SilentConnection, 9*time.Second, "m2", "m3") }
	standbys := func(change func(*cluster.ProbeResult)) func(*threeHosts) {
		return func(c *threeHosts) { c.probes("h2", change, "m3"); c.probes("h3", change, "m3") }
	}
	checkHostsVariants(t, rule, (*threeHosts).blockPrimary, []hostsVariant[cause.Code]{
		{"a majority cannot connect", nil, blocked},
		{"one blockage is too short", func(c *threeHosts) { c.block("h1", cluster.RejectedConnection, 7*time.Second, "m3") }, ""},
		{"one member has no free port", func(c *threeHosts) { c.block("h1", cluster.LocalPorts, 9*time.Second, "m3") }, ""},
		{"one has stopped reporting", func(c *threeHosts) { c.lastReported("m3", time.Second) }, ""},
		{"one runs on the server's host", func(c *threeHosts) { c.backend("h1").Agent = "m3" }, ""},
		{"another tool manages failover", func(c *threeHosts) { c.Mode = ModeExternal }, ""},
		{"the server is busy, which explains no rejection", func(c *threeHosts) { c.probe("m1", "h1").Evidence.NoLogin = time.Second }, blocked},
		{"it is slow too", func(c *threeHosts) { c.probe("m1", "h1").Evidence.NoLogin = time.Minute }, blocked},
		{"another member's login hangs", func(c *threeHosts) { drop(c); c.probe("m2", "h1").Evidence.NoLogin = time.Second }, blocked},
		{"connections are dropped", drop, blocked},
		{"so are those from its own host", func(c *threeHosts) { drop(c); c.block("h1", cluster.SilentConnection, time.Second, "m1") }, ""},
		{"they are dropped, and a local login hangs", func(c *threeHosts) { drop(c); c.probe("m1", "h1").Evidence.NoLogin = time.Second }, ""},
		{"they are dropped, and no local member can tell why", func(c *threeHosts) { drop(c); c.dropAgent("h1") }, ""},
		{"the standbys are down", func(c *threeHosts) { c.markDown("h2", 0); c.markDown("h3", 0) }, ""},
		{"no standby responds to one member", standbys(probeTimesOut(time.Second)), ""},
		{"its way to the standbys has just been blocked", standbys(func(s *cluster.ProbeResult) {
			s.Evidence.Blockage = cluster.Blockage{Of: cluster.RejectedConnection, For: time.Second}
		}), ""},
	})
}

func TestBlockageFailoverWaitsForSwitchover(t *testing.T) {
	rule := func(p *pass) cause.Code { return blockageCode(p.whyBlockedPrimary(p.state.Backend("h1"))) }
	checkHostsVariants(t, rule, (*threeHosts).blockPrimary, []hostsVariant[cause.Code]{
		{"a switchover is possible", nil, ""},
		{"it has had 5 s", func(c *threeHosts) { c.block("h1", cluster.RejectedConnection, 13*time.Second, "m2", "m3") }, cause.NoNewConnections},
		{"the primary's agent is silent", func(c *threeHosts) { c.lastReported("m1", time.Second) }, cause.NoNewConnections},
		{"one member has been blocked for longer", func(c *threeHosts) { c.block("h1", cluster.RejectedConnection, time.Minute, "m2") }, ""},
		{"large packets are lost too", losePackets(9 * time.Second), ""},
		{"they have been for 5 s more", losePackets(13 * time.Second), cause.NoLargePackets},
		{"the server is merely slow, and its agent is silent", func(c *threeHosts) {
			c.probes("h1", func(s *cluster.ProbeResult) { s.Evidence = cluster.Evidence{NoLogin: time.Minute} })
			c.lastReported("m1", time.Second)
		}, ""},
	})
}

func TestBlockedPrimaryKeepsItsStandbys(t *testing.T) {
	checkHostsVariants(t, func(p *pass) bool { return p.aboutToBeReplaced(p.state.Backend("h1")) }, nil, []hostsVariant[bool]{
		{"nothing is blocked", nil, false},
		{"the failover waits for a switchover", losePackets(12 * time.Second), true},
	})
}

// losePackets returns a change after which m2 and m3 have exchanged no large message with m1 for d.
func losePackets(d time.Duration) func(*threeHosts) {
	return func(c *threeHosts) {
		c.blockLinks("m1", cluster.Blockage{Of: cluster.LargePackets, For: d}, "m2", "m3")
	}
}

func TestBlockedMemberDoesNotCondemnItsServer(t *testing.T) {
	exchanged := func(ago time.Duration, members ...string) func(*threeHosts) {
		return func(c *threeHosts) {
			c.probes("h1", func(s *cluster.ProbeResult) { s.Evidence.ExchangedLarge = ago }, members...)
		}
	}
	checkHostsVariants(t, evidenceRow("h1"), losePackets(time.Minute), []hostsVariant[cause.Code]{
		{"the server has passed no test of its own", nil, cause.NoLargePackets},
		{"it exchanges large messages with new sessions", exchanged(time.Second), ""},
		{"it does so with one of the two members", exchanged(time.Second, "m3"), ""},
		{"its tests have just begun to fail", exchanged(7 * time.Second), ""},
		{"they keep failing", exchanged(8 * time.Second), cause.NoLargePackets},
	})
}

func TestBlockedSwitchoverFallsBackToFailover(t *testing.T) {
	state := func(p *pass) string {
		for _, step := range []func(*pass){finishCheckpointPhase, finishStopPhase, beginFailover} {
			step(p)
		}
		return fmt.Sprint(p.state.Operation.Kind, " ", p.state.Operation.Phase)
	}
	begin := func(c *threeHosts) {
		losePackets(20 * time.Second)(c)
		c.apply(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Switchover, Backend: "h1", Target: "h2", Cause: &cause.Cause{Code: cause.NoLargePackets}})
		c.Known.Phase = c.ago(5 * time.Second)
	}
	informed := func(c *threeHosts) { c.reports["m1"].Epoch = c.State.Epoch }
	stopped := func(end cluster.LSN) func(*threeHosts) {
		return func(c *threeHosts) {
			l := c.local("m1")
			l.Operation, l.Stopped, l.End = c.State.Operation.ID, true, end
		}
	}
	ordered := func(c *threeHosts) { c.State.Operation.Cause = nil }
	checkHostsVariants(t, state, begin, []hostsVariant[string]{
		{"the primary's member has not learned of the switchover", nil, "failover barrier"},
		{"it still has time", func(c *threeHosts) { c.Known.Phase = c.ago(4 * time.Second) }, "switchover checkpoint"},
		{"it takes part, and the checkpoint has had 5 s", informed, "switchover drain"},
		{"the checkpoint still has time", func(c *threeHosts) { informed(c); c.Known.Phase = c.Now }, "switchover checkpoint"},
		{"the target is far behind", func(c *threeHosts) { informed(c); c.local("m1").End += 2 * maxLag }, "failover barrier"},
		{"it has fallen silent since", func(c *threeHosts) { informed(c); c.lastReported("m1", time.Minute) }, "failover barrier"},
		{"an operator has ordered the switchover", ordered, "switchover checkpoint"},
	})
	checkHostsVariants(t, state, func(c *threeHosts) {
		begin(c)
		c.State.Operation.Phase, c.Known.Phase = cluster.PhaseStop, c.ago(c.StopWait)
	}, []hostsVariant[string]{
		{"the primary has not stopped", nil, "failover detach"},
		{"it still has time", func(c *threeHosts) { c.Known.Phase = c.ago(time.Second) }, "switchover stop"},
		{"it has stopped, and sent all WAL", stopped(100), "switchover promote"},
		{"it has stopped, but the WAL does not pass", stopped(200), "failover detach"},
		{"its stop has failed", func(c *threeHosts) {
			c.Known.Phase, c.local("m1").Operation, c.local("m1").Failed = c.Now, c.State.Operation.ID, "no"
		}, "failover detach"},
		{"an operator has ordered the switchover", ordered, "switchover restart"},
	})
}

func TestBlockedPrimaryIsNotRestartedForItsLastWAL(t *testing.T) {
	checkHostsVariants(t, func(p *pass) bool { finishDetachPhase(p); return p.state.Operation != nil }, func(c *threeHosts) {
		c.apply(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Failover, Backend: "h1", Cause: &cause.Cause{Code: cause.NoLargePackets}})
		c.apply(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseDetach})
		for _, r := range c.reports {
			r.Local.Operation, r.Local.Detached = c.State.Operation.ID, true
		}
		old := c.local("m1")
		old.Server, old.Postmaster, old.Clean, old.End = cluster.ServerStopped, cluster.PostmasterGone, true, 200
		c.probes("h1", probeIsRefused(time.Second))
		c.Known.Logs["h1"], c.Known.Status["h1"] = Log{Timeline: 1, End: 200}, c.Now
	}, []hostsVariant[bool]{
		{"the standbys lack the shutdown checkpoint of a blocked primary", nil, true},
		{"the primary was not blocked", func(c *threeHosts) { c.State.Operation.Cause = nil }, false},
	})
}

func TestBlockageSwitchover(t *testing.T) {
	target := func(p *pass) string {
		if replaceBlockedPrimary(p); len(p.commands) > 0 {
			return p.commands[0].Target
		}
		return p.waiting
	}
	checkHostsVariants(t, target, (*threeHosts).blockPrimary, []hostsVariant[string]{
		{"the primary admits no new connection", nil, "h2"},
		{"large packets do not pass either", losePackets(9 * time.Second), "h2"},
		{"the first standby cannot write", func(c *threeHosts) { c.local("m2").Storage = "its disk is full" }, "h3"},
		{"it confirms no WAL", func(c *threeHosts) { c.local("m1").Stalled = []string{"h2"} }, "h3"},
		{"its disk hangs", func(c *threeHosts) { c.local("m2").DiskHangs = 3 * time.Second }, "h3"},
		{"it is far behind", func(c *threeHosts) { c.probes("h2", func(s *cluster.ProbeResult) { s.LagBytes = 2 * maxLag }) }, "h3"},
		{"it is blocked too", func(c *threeHosts) { c.block("h2", cluster.RejectedConnection, time.Second, "m1", "m3") }, "h3"},
		{"the blockage is short", func(c *threeHosts) { c.block("h1", cluster.RejectedConnection, time.Second, "m2", "m3") }, ""},
		{"an operation has just ended", func(c *threeHosts) { c.Known.Began = c.ago(time.Second) }, ""},
		{"one is in progress", (*threeHosts).beginSwitchover, ""},
		{"the primary is down", func(c *threeHosts) { c.markDown("h1", 0) }, ""},
		{"its agent is silent", func(c *threeHosts) { c.lastReported("m1", time.Second) }, ""},
		{"it is on a DRBD disk", func(c *threeHosts) {
			c.State.Disk = &diskowner.Disk{Hosts: []string{"h1", "h3"}, Holder: "h1", Term: 1, Current: []string{"h1", "h3"}}
		}, ""},
	})
}

func TestBlockageOfOneLink(t *testing.T) {
	type signs struct{ losesPackets, testLogins bool }
	rule := func(p *pass) signs { return signs{p.mayBeLosingPackets(p.state.Backend("h1")), p.in.newBlockage()} }
	link := func(of cluster.Traffic, lasted, ago time.Duration) func(*threeHosts) {
		return func(c *threeHosts) { c.blockLinks("m1", cluster.Blockage{Of: of, For: lasted, Ago: ago}, "m3") }
	}
	packets, connections := link(cluster.LargePackets, time.Second, 0), link(cluster.RejectedConnection, time.Second, 0)
	checkHostsVariants(t, rule, nil, []hostsVariant[signs]{
		{"no link is blocked", nil, signs{}},
		{"large packets have just begun to be lost", packets, signs{losesPackets: true}},
		{"they have long been lost", link(cluster.LargePackets, time.Minute, 0), signs{}},
		{"they pass again", link(cluster.LargePackets, time.Second, time.Second), signs{}},
		{"another tool manages failover", func(c *threeHosts) { packets(c); c.Mode = ModeExternal }, signs{}},
		{"a connection to a member has just failed", connections, signs{testLogins: true}},
		{"one to a server has", func(c *threeHosts) { c.block("h1", cluster.RejectedConnection, time.Second, "m3") }, signs{testLogins: true}},
		{"connections have long failed", link(cluster.RejectedConnection, time.Minute, 0), signs{}},
		{"they succeed again", link(cluster.RejectedConnection, time.Second, time.Second), signs{}},
		{"the report is stale", func(c *threeHosts) { connections(c); c.lastReported("m3", time.Second) }, signs{}},
		{"so is that of lost packets", func(c *threeHosts) { packets(c); c.lastReported("m3", time.Second) }, signs{}},
	})
}

func TestBlockageOfHolder(t *testing.T) {
	type unfit struct{ toKeep, toTake bool }
	rule := func(p *pass) unfit {
		return unfit{p.whyBlockedHolder("m3", true) != "", p.whyBlockedHolder("m3", false) != ""}
	}
	rejected := cluster.Blockage{Of: cluster.RejectedConnection, For: time.Minute}
	checkHostsVariants(t, rule, nil, []hostsVariant[unfit]{
		{"nothing is blocked", nil, unfit{}},
		{"its way to the primary has just been blocked", func(c *threeHosts) { c.block("h1", rejected.Of, time.Second, "m3") }, unfit{toTake: true}},
		{"that blockage lasts", func(c *threeHosts) { c.block("h1", rejected.Of, time.Minute, "m3") }, unfit{true, true}},
		{"a majority has it", (*threeHosts).blockPrimary, unfit{}},
		{"the primary is down", func(c *threeHosts) { c.block("h1", rejected.Of, time.Minute, "m3"); c.markDown("h1", 0) }, unfit{}},
		{"a majority cannot connect to the member", func(c *threeHosts) { c.blockLinks("m3", rejected, "m1", "m2") }, unfit{toTake: true}},
		{"one member cannot", func(c *threeHosts) { c.blockLinks("m3", rejected, "m1") }, unfit{}},
		{"the others have the same fault", func(c *threeHosts) { c.blockLinks("m3", rejected, "m1", "m2"); c.blockLinks("m1", rejected, "m2") }, unfit{}},
	})
}

func TestBlockageDatesOutage(t *testing.T) {
	toPrimary := func(lasted, ago time.Duration) func(*threeHosts) {
		return func(c *threeHosts) {
			c.blockLinks("m1", cluster.Blockage{Of: cluster.LargePackets, For: lasted, Ago: ago}, "m2", "m3")
		}
	}
	checkHostsVariants(t, (*pass).recentBlockage, nil, []hostsVariant[time.Duration]{
		{"the primary's host is blocked", toPrimary(9*time.Second, 0), 9 * time.Second},
		{"the blockage has ended", toPrimary(9*time.Second, time.Second), 0},
		{"it is much older", toPrimary(time.Minute, 0), 0},
	})
}
