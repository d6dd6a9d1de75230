package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// fillPrimaryDisk has the write probes of m2 fail for d on a full disk, which the primary's agent sees too.
func (c *threeHosts) fillPrimaryDisk(d time.Duration) {
	c.failWriteProbes(d, cluster.Failure{Step: cluster.StepWrite, Storage: true, SQLState: pgerrcode.DiskFull}, "m2")
	c.local("m1").Storage = "its disk is full"
}

// putPrimaryOnDRBD lets h1 and h2 share a disk that h1 owns.
func (c *threeHosts) putPrimaryOnDRBD() {
	c.State.Disk = &diskowner.Disk{Hosts: []string{"h1", "h2"}, Holder: "h1", Term: 1, Current: []string{"h1", "h2"}}
	c.backend("h1").Storage, c.backend("h2").Storage = "drbd", "drbd"
}

// killPrimaryServer supplies the evidence that the primary's processes are gone.
func (c *threeHosts) killPrimaryServer() {
	c.local("m1").Server, c.local("m1").Postmaster = cluster.ServerStopped, cluster.PostmasterGone
	c.probes("h1", probeIsRefused(2*time.Second))
}

func TestUnusableCannotWrite(t *testing.T) {
	unusable := func(p *pass) bool { return p.whyUnusable(p.state.Backend("h1")).Is(cause.CannotWrite) }
	checkHostsVariants(t, unusable, func(c *threeHosts) { c.fillPrimaryDisk(10 * time.Second) }, []hostsVariant[bool]{
		{"the disk has been full for disk_wait", nil, true},
		{"it has been full for less", func(c *threeHosts) { c.fillPrimaryDisk(9 * time.Second) }, false},
		{"disk_wait is 0", func(c *threeHosts) { c.DiskWait = 0 }, false},
		{"the server is no longer the primary", func(c *threeHosts) { c.State.Primary, c.State.Former = "", "h1" }, false},
		{"it is on a DRBD disk", (*threeHosts).putPrimaryOnDRBD, false},
		{"the probes have failed on another server", func(c *threeHosts) { c.writeFailure("m2").Backend = "h3" }, false},
		{"they have failed on an earlier timeline", func(c *threeHosts) { c.State.Timeline = 2 }, false},
		{"their member is unreachable", func(c *threeHosts) { c.lastReported("m2", time.Second) }, false},
		{"they fail for a lock", func(c *threeHosts) {
			c.failWriteProbes(time.Minute, cluster.Failure{Step: cluster.StepWrite, SQLState: pgerrcode.LockNotAvailable}, "m2")
		}, false},
		{"another member has committed meanwhile", func(c *threeHosts) { c.commitWriteProbe("m3", 5*time.Second) }, false},
		{"the last probe hangs after the error", func(c *threeHosts) { c.writeFailure("m2").Hangs = true }, true},
		{"the server restarts repeatedly", func(c *threeHosts) {
			c.failWriteProbes(time.Minute, cluster.Failure{Step: cluster.StepLogin, SQLState: pgerrcode.CannotConnectNow}, "m2")
		}, true},
	})
	checkHostsVariants(t, unusable, func(c *threeHosts) { c.hangCommits(time.Minute, "m2") }, []hostsVariant[bool]{
		{"the agent's write has hung for disk_wait", func(c *threeHosts) { c.local("m1").WriteHangs = 10 * time.Second }, true},
		{"it has hung for less", func(c *threeHosts) { c.local("m1").WriteHangs = 9 * time.Second }, false},
	})
}

func TestUnusableAwaitsStandbyWithoutAgent(t *testing.T) {
	awaits := func(p *pass) bool { return p.awaitsStandbyWithoutAgent(p.state.Backend("h1")) }
	checkHostsVariants(t, awaits, func(c *threeHosts) {
		rule := cluster.SyncRule{Method: cluster.SyncFirst, Standbys: 1}
		c.apply(cluster.Command{Kind: cluster.KindGuarantee, Backend: "h1", Chosen: &cluster.Chosen{Rule: rule, Num: 1, Names: []string{"h3"}}})
		c.lastReported("m1", time.Minute)
		c.probe("m2", "h1").CommitWaits = true
		c.hangCommits(10*time.Second, "m2")
	}, []hostsVariant[bool]{
		{"commits have waited for disk_wait, and the agent is gone", nil, true},
		{"they have waited for less", func(c *threeHosts) { c.hangCommits(9*time.Second, "m2") }, false},
		{"the agent reports", func(c *threeHosts) { c.lastReported("m1", 0) }, false},
		{"it reports, but its member is broken", func(c *threeHosts) { c.lastReported("m1", 0); c.reports["m1"].Fault = "no space" }, true},
		{"the operator chooses the synchronous standbys", func(c *threeHosts) { c.State.Guarantee = nil }, false},
		{"disk_wait is 0", func(c *threeHosts) { c.DiskWait = 0 }, false},
		{"no commit waits for a standby", func(c *threeHosts) { c.probe("m2", "h1").CommitWaits = false }, false},
		{"the probe hangs before its commit", func(c *threeHosts) { c.writeFailure("m2").Step = cluster.StepWrite }, false},
		{"it hangs on another server", func(c *threeHosts) { c.writeFailure("m2").Backend = "h3" }, false},
		{"its member has no vote", func(c *threeHosts) { c.Voters = []string{"m1", "m3"} }, false},
		{"another member has committed meanwhile", func(c *threeHosts) { c.commitWriteProbe("m3", 5*time.Second) }, false},
	})
}

// storageEvidence is a rule that returns the kind of storage failure that the write probe of m2 shows, or "".
func storageEvidence(p *pass) cause.Code {
	l, f := p.in.Reports["m1"].Local, p.in.Reports["m2"].Outcome.Failing()
	if !p.showsFailingStorage(l, f) {
		return ""
	}
	return storageCause(l, f).Code
}

func TestUnusableStorageError(t *testing.T) {
	clientWrote := func(ago time.Duration) func(*threeHosts) {
		return func(c *threeHosts) { c.reports["m3"].Outcome = &cluster.Outcome{Wrote: ago} }
	}
	atLogin := func(sqlState string) func(*threeHosts) {
		return func(c *threeHosts) { f := c.writeFailure("m2"); f.Step, f.SQLState = cluster.StepLogin, sqlState }
	}
	checkHostsVariants(t, storageEvidence, func(c *threeHosts) {
		c.failWriteProbes(time.Minute, cluster.Failure{Step: cluster.StepWrite, Storage: true, SQLState: pgerrcode.IOError}, "m2")
	}, []hostsVariant[cause.Code]{
		{"the server reports an error that the agent does not see", nil, cause.WriteError},
		{"a client has written lately", clientWrote(time.Second), ""},
		{"a client wrote disk_wait ago", clientWrote(10 * time.Second), cause.WriteError},
		{"no client has ever written", clientWrote(0), cause.WriteError},
		{"only a stale report has a client's write", func(c *threeHosts) { clientWrote(time.Second)(c); c.lastReported("m3", time.Minute) }, cause.WriteError},
		{"a client writes, but the agent sees the error too", func(c *threeHosts) { clientWrote(time.Second)(c); c.local("m1").Storage = "read-only" }, cause.Quoted},
		{"the login lacks a library", atLogin(pgerrcode.UndefinedFile), ""},
		{"the login fails on a full disk", atLogin(pgerrcode.DiskFull), cause.WriteError},
		{"writes hang after the error", func(c *threeHosts) { c.writeFailure("m2").Hangs, c.local("m1").WriteHangs = true, time.Minute }, cause.WriteError},
	})
	checkHostsVariants(t, storageEvidence, func(c *threeHosts) {
		c.failWriteProbes(time.Minute, cluster.Failure{Step: cluster.StepLogin, SQLState: pgerrcode.CannotConnectNow}, "m2")
		c.local("m1").Storage = "its disk is full"
	}, []hostsVariant[cause.Code]{
		{"the server keeps restarting on a full disk", nil, cause.Quoted},
		{"the agent's write hangs too", func(c *threeHosts) { c.local("m1").WriteHangs = time.Minute }, cause.Quoted},
		{"the disk is in order", func(c *threeHosts) { c.local("m1").Storage = "" }, ""},
		{"the server has too many sessions", atLogin(pgerrcode.TooManyConnections), ""},
	})
}

func TestUnusableStorageHangs(t *testing.T) {
	checkHostsVariants(t, storageEvidence, func(c *threeHosts) {
		c.hangCommits(time.Minute, "m2")
		c.writeFailure("m2").LSN, c.local("m1").WALStalled = 101, 3*time.Second
	}, []hostsVariant[cause.Code]{
		{"the primary does not flush the probe's WAL", nil, cause.WALStalled},
		{"the position of that WAL is unknown", func(c *threeHosts) { c.writeFailure("m2").LSN = 0 }, cause.WALStalled},
		{"that WAL is flushed", func(c *threeHosts) { c.local("m1").End = 101 }, ""},
		{"the primary has flushed other WAL lately", func(c *threeHosts) { c.local("m1").WALStalled = 2 * time.Second }, ""},
		{"the agent cannot query it", func(c *threeHosts) { c.local("m1").Server = cluster.ServerHung }, ""},
		{"the probe hangs in its login", func(c *threeHosts) { c.writeFailure("m2").Step = cluster.StepLogin }, ""},
		{"the agent's write hangs too", func(c *threeHosts) { c.local("m1").WriteHangs = 3 * time.Second }, cause.DiskSilent},
		{"it hangs, but the probe gets an error", func(c *threeHosts) { c.local("m1").WriteHangs, c.writeFailure("m2").Hangs = time.Minute, false }, ""},
	})
}

func TestUnusableCutFromClients(t *testing.T) {
	cut := func(p *pass) string { return strings.Join(p.cutFromClients(p.state.Backend("h1"), 3*time.Second), " ") }
	third := func(change func(*cluster.ProbeResult)) func(*threeHosts) {
		return func(c *threeHosts) { c.probes("h1", change, "m3") }
	}
	checkHostsVariants(t, cut, func(c *threeHosts) { c.probes("h1", probeIsCut(3*time.Second), "m2", "m3") }, []hostsVariant[string]{
		{"only the primary's own member reaches it", nil, "m2 m3"},
		{"one member is refused instead", third(probeIsRefused(3 * time.Second)), "m2 m3"},
		{"the host acknowledges the packets of one", third(probeTimesOut(3 * time.Second)), ""},
		{"the last finished probe of one has succeeded", third(func(s *cluster.ProbeResult) { s.Alive = true }), ""},
		{"only another member reaches it", func(c *threeHosts) { c.probes("h1", probeIsCut(3*time.Second)); third(probeSucceeded(0))(c) }, ""},
		{"one of the two is unreachable", func(c *threeHosts) { c.lastReported("m3", time.Second) }, ""},
		{"it is unreachable, and the own member is cut off", func(c *threeHosts) {
			c.probes("h1", probeIsCut(3*time.Second))
			c.lastReported("m3", time.Second)
		}, "m2"},
		{"one of the two is a witness", func(c *threeHosts) { c.reports["m3"].Witness = true }, "m2"},
		{"the server has just started", func(c *threeHosts) { c.Known.Runs["h1"] = c.ago(time.Second) }, ""},
		{"it is in crash recovery", func(c *threeHosts) { c.local("m1").Server = cluster.ServerStarting }, ""},
		{"the own member can hold the virtual IP", func(c *threeHosts) { c.addVirtualIP("m2") }, ""},
		{"it cannot hold the virtual IP", func(c *threeHosts) { c.addVirtualIP("m2"); c.virtualIPLink("m1").Carrier = false }, "m2 m3"},
	})
}

func TestUnusableNeedsReachableStandby(t *testing.T) {
	reached := func(p *pass) (names string) {
		for _, b := range p.standbysReachedBy([]string{"m3"}) {
			names += b.Name
		}
		return names
	}
	checkHostsVariants(t, reached, func(c *threeHosts) { c.probes("h3", probeIsCut(time.Second), "m3") }, []hostsVariant[string]{
		{"the member reaches one standby", nil, "h2"},
		{"that standby needs a rebuild", func(c *threeHosts) { c.backend("h2").Rebuild = true }, ""},
		{"the primary runs as a standby", func(c *threeHosts) { c.local("m1").Server = cluster.ServerStandby }, "h2"},
	})
	checkHostsVariants(t, func(p *pass) bool { return p.reachedByMajority(p.state.Backend("h2")) }, func(c *threeHosts) {
		c.Voters = c.Voters[:2]
		c.addVirtualIP("m2")
		c.virtualIPLink("m1").Carrier = false
		c.probes("h2", probeIsCut(time.Second), "m1")
	}, []hostsVariant[bool]{
		{"the other of two voters has lost the clients' network", nil, true},
		{"it has that network", func(c *threeHosts) { c.virtualIPLink("m1").Carrier = true }, false},
		{"it does not list the virtual IP", func(c *threeHosts) { c.reports["m1"].Links = nil }, false},
		{"there is no virtual IP", func(c *threeHosts) { c.State.Addresses = nil }, false},
		{"it is unreachable", func(c *threeHosts) { c.lastReported("m1", time.Second) }, false},
		{"the remaining probe has expired", func(c *threeHosts) { c.probe("m2", "h2").Age = time.Minute }, false},
		{"there is a third voter, which is unreachable", func(c *threeHosts) { c.Voters = append(c.Voters, "m3"); c.lastReported("m3", time.Second) }, false},
	})
	unfit := func(p *pass) bool { b := p.state.Backend("h2"); return p.unfitAsPrimary(b, p.agentReport(b)) }
	checkHostsVariants(t, unfit, nil, []hostsVariant[bool]{
		{"the standby is healthy", nil, false},
		{"its disk is full", func(c *threeHosts) { c.local("m2").Storage = "its disk is full" }, true},
		{"its disk hangs", func(c *threeHosts) { c.local("m2").DiskHangs = 3 * time.Second }, true},
		{"only its own member reaches it", func(c *threeHosts) { c.probes("h2", probeIsCut(time.Second), "m1", "m3") }, true},
	})
}

// recordUnusablePredecessor records that h1 took over a minute ago from h3, which could not write.
func (c *threeHosts) recordUnusablePredecessor() {
	c.State.Changes = []cluster.Change{{At: c.ago(time.Minute), From: "h3", To: "h1", Kind: cluster.Failover, Cause: &cause.Cause{Code: cause.CannotWrite}}}
}

func TestUnusableIsNotReplacedInTurn(t *testing.T) {
	advice := func(p *pass) string {
		_, command, _ := strings.Cut(p.whyNotReplaced(p.state.Backend("h1"), nil, nil).String(), "use pgproxy ")
		return command
	}
	last := func(c *threeHosts) *cluster.Change { return &c.State.Changes[0] }
	checkHostsVariants(t, advice, func(c *threeHosts) { c.fillPrimaryDisk(time.Minute); c.recordUnusablePredecessor() }, []hostsVariant[string]{
		{"the successor cannot write either", nil, "promote NODE"},
		{"its full disk has stopped it", (*threeHosts).killPrimaryServer, "detach h1"},
		{"it has crashed, and its agent sees no storage error", func(c *threeHosts) { c.killPrimaryServer(); c.local("m1").Storage = "" }, ""},
		{"its agent is gone too", func(c *threeHosts) { c.killPrimaryServer(); c.lastReported("m1", time.Minute) }, ""},
		{"its disk hangs", func(c *threeHosts) { c.local("m1").DiskHangs = time.Minute }, ""},
		{"it commits despite the full disk", func(c *threeHosts) { c.commitWriteProbe("m2", time.Second) }, ""},
		{"an operator has named a standby", func(c *threeHosts) { c.State.Successor = "h2" }, ""},
		{"an operator has detached the primary", func(c *threeHosts) { c.backend("h1").Status = cluster.StatusDetached }, ""},
		{"the last change was a switchover", func(c *threeHosts) { last(c).Kind = cluster.Switchover }, "promote NODE"},
		{"it was no operation of pgproxy", func(c *threeHosts) { last(c).Kind = cluster.OperationUnknown }, ""},
		{"it followed a crash", func(c *threeHosts) { last(c).Cause.Code = cause.NoProcess }, ""},
		{"an early release has stored its cause as text", func(c *threeHosts) { last(c).Cause, last(c).Reason = nil, "cannot write: its disk is full" }, "promote NODE"},
		{"it was ten minutes ago", func(c *threeHosts) { last(c).At = c.ago(10 * time.Minute) }, ""},
	})
	givenUpTwice := func(p *pass) bool { return p.whyNotReplaced(p.state.Backend("h1"), nil, nil).Is(cause.GivenUpTwice) }
	checkHostsVariants(t, givenUpTwice, func(c *threeHosts) {
		c.fillPrimaryDisk(time.Minute)
		c.recordUnusablePredecessor()
		last(c).From = "h1"
	}, []hostsVariant[bool]{
		{"one failover was given up", nil, false},
		{"two were given up", func(c *threeHosts) { c.State.Changes = append(c.State.Changes, *last(c)) }, true},
	})
}

func TestUnusableIsNotReplacedByUnfitStandby(t *testing.T) {
	refused := func(p *pass) bool { return p.whyNoFailover(p.state.Backend("h1")) != nil }
	checkHostsVariants(t, refused, func(c *threeHosts) {
		c.fillPrimaryDisk(time.Minute)
		c.local("m2").Storage, c.local("m3").Storage = "its disk is full", "its disk is full"
	}, []hostsVariant[bool]{
		{"all disks are full", nil, true},
		{"one standby has space", func(c *threeHosts) { c.local("m3").Storage = "" }, false},
		{"the primary is down", (*threeHosts).killPrimaryServer, false},
	})
}

func TestUnusableAboutToBeReplaced(t *testing.T) {
	soon := func(p *pass) bool { return p.aboutToBeReplaced(p.state.Backend("h1")) }
	checkHostsVariants(t, soon, func(c *threeHosts) { c.fillPrimaryDisk(time.Second) }, []hostsVariant[bool]{
		{"the disk has just filled up", nil, true},
		{"failover is off", func(c *threeHosts) { c.State.FailoverOff = true }, false},
		{"it is a DRBD disk", (*threeHosts).putPrimaryOnDRBD, false},
		{"disk_wait is 0", func(c *threeHosts) { c.DiskWait = 0 }, false},
	})
	justSeen := func(c *threeHosts) { c.Known.Runs["h1"] = c.ago(100 * time.Millisecond) }
	slow := func(c *threeHosts) { c.probes("h1", probeTimesOut(time.Second), "m2", "m3") }
	onlyOneReachesStandbys := func(c *threeHosts) {
		c.probes("h1", probeIsCut(time.Second))
		c.probes("h2", probeIsCut(time.Second), "m1", "m3")
		c.probes("h3", probeIsCut(time.Second), "m1", "m3")
	}
	checkHostsVariants(t, soon, nil, []hostsVariant[bool]{
		{"the primary is healthy", nil, false},
		{"the leader is new", justSeen, false},
		{"a majority gets no response", slow, false},
		{"a majority gets no response, and the leader is new", func(c *threeHosts) { slow(c); justSeen(c) }, true},
		{"a majority has just been cut off", func(c *threeHosts) { c.probes("h1", probeIsCut(time.Second), "m2", "m3") }, true},
		{"all are cut off, and a majority reaches no standby", onlyOneReachesStandbys, false},
		{"a voter that may reach one is not heard", func(c *threeHosts) { onlyOneReachesStandbys(c); c.lastReported("m3", time.Second) }, true},
		{"a voter is not heard, and no member is cut off", func(c *threeHosts) { c.lastReported("m3", time.Second) }, false},
		{"a voter has begun to lose large packets", func(c *threeHosts) {
			c.reports["m2"].MemberLinks = []cluster.MemberLink{{To: "m1", State: cluster.LinkUp, Blockage: cluster.Blockage{Of: cluster.LargePackets, For: time.Second}}}
		}, true},
	})
}

func TestUnusableCannotShutDown(t *testing.T) {
	fails := func(p *pass) bool { return p.storageFails(p.state.Operation) }
	checkHostsVariants(t, fails, func(c *threeHosts) { c.beginSwitchover(); c.fillPrimaryDisk(time.Second) }, []hostsVariant[bool]{
		{"the disk of the old primary is full", nil, true},
		{"it is a DRBD disk", (*threeHosts).putPrimaryOnDRBD, false},
		{"the server commits again", func(c *threeHosts) { c.commitWriteProbe("m2", time.Millisecond) }, false},
	})
}
