package failover

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// candidatesAt100 returns candidates whose WAL ends at the position 100.
func candidatesAt100(names ...string) (all []candidate) {
	for i, name := range names {
		all = append(all, candidate{name: name, timeline: 1, end: 100, order: i})
	}
	return all
}

func TestCandidatesWithPendingRebuild(t *testing.T) {
	// h2 and h3 have the same WAL, unless h3 is ahead. A server with a Recovery is waiting for its rebuild.
	chosen := func(p *pass) string {
		all := candidatesAt100("h2", "h3")
		for i := range all {
			b := p.state.Backend(all[i].name)
			all[i].rebuilding, all[i].end = b.Recovery != nil, p.agentReport(b).End
		}
		if best, _ := p.choose(all, "h1"); best != nil {
			return best.name
		}
		return ""
	}
	rebuild := func(c *threeHosts, name string) { c.backend(name).Recovery = &cluster.Recovery{ID: 1} }
	checkHostsVariants(t, chosen, func(c *threeHosts) { rebuild(c, "h3"); c.local("m3").End = 200 }, []hostsVariant[string]{
		{"another standby qualifies", nil, "h2"},
		{"the other one lacks synchronous commits", func(c *threeHosts) { c.synchronous("h3") }, "h3"},
		{"both wait for a rebuild", func(c *threeHosts) { rebuild(c, "h2") }, "h3"},
		{"both are far behind the primary", func(c *threeHosts) { rebuild(c, "h2"); c.Known.Logs["h1"] = Log{End: 2 * maxLag} }, ""},
		{"neither has the synchronous commits", func(c *threeHosts) { c.synchronous("h4"); c.State.Guarantee = new(cluster.Guarantee) }, ""},
	})
}

func TestCandidatesBehindLostStandby(t *testing.T) {
	ahead := func(p *pass) string { all := candidatesAt100("h2"); return p.lostStandbyAhead(all[0], all) }
	checkHostsVariants(t, ahead, func(c *threeHosts) {
		c.synchronous("h2")
		c.Known.Logs["h1"], c.Known.Logs["h3"] = Log{End: 300}, Log{End: 200}
	}, []hostsVariant[string]{
		{"a lost standby had more WAL", nil, "h3"},
		{"the failover has begun", (*threeHosts).beginFailover, "h3"},
		{"it had less WAL", func(c *threeHosts) { c.Known.Logs["h3"] = Log{End: 50} }, ""},
		{"it is detached", func(c *threeHosts) { c.backend("h3").Status = cluster.StatusDetached }, ""},
		{"it is recorded as synchronous, so another rule applies", func(c *threeHosts) { c.synchronous("h2", "h3") }, ""},
		{"replication is asynchronous", func(c *threeHosts) { c.State.Sync = cluster.Sync{} }, ""},
		{"pgproxy has chosen the synchronous standby", func(c *threeHosts) { c.State.Guarantee = &cluster.Guarantee{InForce: true} }, ""},
		{"only the candidate itself once reported more", func(c *threeHosts) { c.synchronous("h3"); c.Known.Logs["h2"] = Log{End: 200} }, ""},
	})
}

func TestCandidatesRecordWALEnds(t *testing.T) {
	const end, rate = 10 * maxLag, maxLag
	recorded := func(p *pass) [2]cluster.LSN { all := p.knownWALEnds(); return [2]cluster.LSN{all[0].End, all[1].End} }
	checkHostsVariants(t, recorded, func(c *threeHosts) {
		c.Known.Logs["h1"], c.Known.Logs["h2"], c.Known.Pace = Log{End: end}, Log{End: end}, Pace{Backend: "h1", Second: rate}
	}, []hostsVariant[[2]cluster.LSN]{
		{"three seconds of a busy primary may be lost", nil, [2]cluster.LSN{end - 3*rate, end}},
		{"the primary writes little", func(c *threeHosts) { c.Known.Pace.Second = 1000 }, [2]cluster.LSN{end, end}},
		{"replication is synchronous", func(c *threeHosts) { c.synchronous("h2") }, [2]cluster.LSN{end, end}},
	})
}

func TestCandidatesFarBehind(t *testing.T) {
	lag := func(p *pass) string {
		all, old := candidatesAt100("h2"), p.state.Backend("h1")
		why, _ := p.excessiveLag(all[0], all, old, p.canRestart(old))
		return why
	}
	const behindPrimary, behindStandby = "h2 lacks WAL that h1 has", "h2 lacks WAL that h3 has"
	checkHostsVariants(t, lag, func(c *threeHosts) { c.Known.Logs["h1"] = Log{End: 3 * maxLag} }, []hostsVariant[string]{
		{"the primary had much more WAL", nil, behindPrimary},
		{"a lost standby had less than the primary", func(c *threeHosts) { c.Known.Logs["h3"] = Log{End: 2 * maxLag} }, behindPrimary},
		{"it had even more", func(c *threeHosts) { c.Known.Logs["h3"] = Log{End: 4 * maxLag} }, behindStandby},
		{"the primary wrote that within three seconds", func(c *threeHosts) { c.Known.Pace.Second = maxLag }, ""},
		{"replication is synchronous", func(c *threeHosts) { c.synchronous("h2") }, ""},
		{"an operator has accepted the loss", func(c *threeHosts) { c.State.Successor = "h2" }, ""},
		{"the primary needs a rebuild", func(c *threeHosts) { c.backend("h1").Rebuild = true }, ""},
		{"its data is half rewritten", func(c *threeHosts) { c.local("m1").Marker = true }, ""},
		{"a new leader has no report of it", func(c *threeHosts) { c.elected(0, "m1") }, behindPrimary},
	})
	checkHostsVariants(t, lag, func(c *threeHosts) {
		c.Known.Logs["h1"], c.local("m1").Server, c.local("m1").Clean = Log{End: 101}, cluster.ServerStopped, true
	}, []hostsVariant[string]{
		{"a primary that was shut down has one byte more", nil, behindPrimary},
		{"it has crashed", func(c *threeHosts) { c.local("m1").Clean = false }, ""},
		{"its agent is silent", func(c *threeHosts) { c.lastReported("m1", c.StartWait) }, ""},
		{"only a standby that was shut down has that byte", func(c *threeHosts) {
			c.Known.Logs, c.local("m3").Server, c.local("m3").Clean = map[string]Log{"h3": {End: 101}}, cluster.ServerStopped, true
		}, ""},
	})
}
