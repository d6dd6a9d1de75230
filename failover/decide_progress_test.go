package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

func TestProgressAwaitsReport(t *testing.T) {
	waited := func(p *pass) time.Duration { return p.withoutProgress("h1", time.Minute) }
	checkHostsVariants(t, waited, func(c *threeHosts) { c.State.Tolerance = 3 * time.Second }, []hostsVariant[time.Duration]{
		{"the server does no work", nil, time.Minute},
		{"its work has advanced", func(c *threeHosts) { c.local("m1").Work.Idle = time.Second }, time.Second},
		{"its member is silent", func(c *threeHosts) { c.lastReported("m1", time.Second) }, 0},
		{"it has yet to report to a new leader", func(c *threeHosts) { c.State.Tolerance = 0; c.elected(500*time.Millisecond, "m1") }, 0},
	})
}

func TestProgressOfDetaching(t *testing.T) {
	slow := func(p *pass) bool { return p.detachesSlowly(p.agentReport(p.state.Backend("h3"))) }
	checkHostsVariants(t, slow, func(c *threeHosts) {
		c.beginFailover()
		c.Known.Phase, c.local("m3").Work = c.ago(10*time.Second), cluster.Work{Kind: cluster.WorkReplay, Idle: time.Second}
	}, []hostsVariant[bool]{
		{"the standby's replay advances", nil, true},
		{"it is stuck", func(c *threeHosts) { c.local("m3").Work.Idle = 3 * time.Second }, false},
		{"it has ended", func(c *threeHosts) { c.local("m3").Work.Kind = "" }, false},
		{"promote_wait has passed", func(c *threeHosts) { c.Known.Phase = c.ago(c.PromoteWait) }, false},
		{"its member is silent", func(c *threeHosts) { c.lastReported("m3", time.Second) }, false},
	})
}

func TestProgressPrefersSoonerStandby(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(best, other *candidate)
		want   bool
	}{
		{"the other standby has less WAL, and little to replay", func(_, _ *candidate) {}, true},
		{"it is not clearly sooner", func(best, _ *candidate) { best.replay = 3 * time.Second }, false},
		{"it would begin to fetch too late", func(_, other *candidate) { other.replay = 5 * time.Second }, false},
		{"it has nothing to fetch", func(_, other *candidate) { other.replay, other.end = 5*time.Second, 200 }, true},
		{"its position is on an earlier timeline", func(_, other *candidate) { other.replay, other.end, other.timeline = 5*time.Second, 200, 1 }, false},
		{"it has the larger backlog, at an assumed rate", func(_, other *candidate) { other.replayBacklog = 2 }, false},
		{"its rate is measured", func(_, other *candidate) { other.replayBacklog, other.replays = 2, true }, true},
		{"it is at another site", func(best, _ *candidate) { best.near = true }, false},
		{"both are at the old primary's site", func(best, other *candidate) { best.near, other.near = true, true }, true},
		{"its host matches worse", func(_, other *candidate) { other.mismatches = 1 }, false},
		{"it lacks the copy of a slot", func(best, _ *candidate) { best.copies = 1 }, false},
	} {
		best := candidate{name: "h2", timeline: 2, end: 200, replay: time.Minute, replayBacklog: 1, replays: true}
		other := candidate{name: "h3", timeline: 2, end: 100, replay: time.Second}
		tt.change(&best, &other)
		if got := soonerStandby(best, []candidate{other}) != nil; got != tt.want {
			t.Errorf("%s: preferred is %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestProgressReplacesRecoveringPrimary(t *testing.T) {
	restarted := func(c *threeHosts) {
		for _, r := range c.reports {
			r.Up = 10 * time.Second
		}
	}
	checkHostsVariants(t, proposesIn(replaceRecoveringPrimary), func(c *threeHosts) {
		c.synchronous("h2")
		c.probes("h1", probeFindsStartup)
		c.local("m1").Server, c.local("m1").Work = cluster.ServerStarting, cluster.Work{Kind: cluster.WorkCrashRecovery, For: 6 * time.Second}
	}, []hostsVariant[bool]{
		{"the crash recovery is slow", nil, true},
		{"it has just begun", func(c *threeHosts) { c.local("m1").Work.For = 4 * time.Second }, false},
		{"a probe shows that it has ended", func(c *threeHosts) { c.probes("h1", probeSucceeded(time.Millisecond), "m3") }, false},
		{"the report of it is stale", func(c *threeHosts) { c.lastReported("m1", time.Second) }, false},
		{"a failover has been given up", func(c *threeHosts) { c.Known.OldStarts = c.ago(time.Hour) }, false},
		{"the members have just started", restarted, false},
		{"they have, but the primary has run since", func(c *threeHosts) { restarted(c); c.Known.PrimaryServer = ServerIdentity{7, 1, 1} }, true},
		{"replication is asynchronous", func(c *threeHosts) { c.State.Sync = cluster.Sync{} }, false},
		{"failover is off", func(c *threeHosts) { c.State.FailoverOff = true }, false},
		{"another tool manages it", func(c *threeHosts) { c.Mode = ModeExternal }, false},
		{"the standbys have much to replay", func(c *threeHosts) { c.local("m2").ReplayTime, c.local("m3").ReplayTime = time.Minute, time.Minute }, false},
		{"they cannot write", func(c *threeHosts) { c.local("m2").Storage, c.local("m3").Storage = "full", "full" }, false},
		{"the primary is on a DRBD disk", func(c *threeHosts) {
			c.State.Disk = &diskowner.Disk{Hosts: []string{"h1", "h3"}, Holder: "h1", Standby: "h2", Term: 1, Current: []string{"h1", "h3"}}
			c.markDown("h1", time.Minute)
			c.local("m3").Server, c.local("m3").Disk = cluster.ServerStopped, &cluster.LocalDisk{Resource: "r0", State: "UpToDate"}
		}, false},
	})
}
