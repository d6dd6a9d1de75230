package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// powerFailure restarts all members 10 s ago. The primary has crashed, and has not been started.
func (c *threeHosts) powerFailure() {
	for _, r := range c.reports {
		r.Up = 10 * time.Second
	}
	c.probes("h1", func(s *cluster.ProbeResult) { probeIsRefused(10 * time.Second)(s); s.Seen = false })
	c.local("m1").Server, c.local("m1").Postmaster = cluster.ServerStopped, cluster.PostmasterGone
}

func coldStartAwaited(p *pass) bool { return p.awaitsStart(p.state.Backend("h1")) != nil }

func TestColdStartAwaitsBoot(t *testing.T) {
	checkHostsVariants(t, coldStartAwaited, (*threeHosts).powerFailure, []hostsVariant[bool]{
		{"no member has seen the primary", nil, true},
		{"a majority has", func(c *threeHosts) { c.probe("m1", "h1").Seen, c.probe("m2", "h1").Seen = true, true }, false},
		{"one member has kept running", func(c *threeHosts) { c.reports["m3"].Up = time.Hour }, false},
		{"that member is a witness", func(c *threeHosts) { c.reports["m3"].Up, c.reports["m3"].Witness = time.Hour, true }, true},
		{"that member's report is stale", func(c *threeHosts) { c.reports["m3"].Up = time.Hour; c.lastReported("m3", time.Second) }, true},
		{"it was shut down, and a standby has all its WAL", func(c *threeHosts) { c.local("m1").Clean = true }, false},
		{"a takeover has given up its host", func(c *threeHosts) {
			c.Voters, c.State.Takeovers = []string{"m2"}, []cluster.Takeover{{Member: "m2", Off: []string{"m1", "m3"}}}
			c.elected(time.Second, "m1", "m3")
		}, false},
	})
}

func TestColdStartAwaitsAgent(t *testing.T) {
	checkHostsVariants(t, coldStartAwaited, func(c *threeHosts) {
		c.powerFailure()
		c.reports["m3"].Up, c.local("m1").Untried = time.Hour, true
	}, []hostsVariant[bool]{
		{"the agent intends a start", nil, true},
		{"it has tried one", func(c *threeHosts) { c.local("m1").Untried = false }, false},
		{"it has had start_wait", func(c *threeHosts) { c.reports["m1"].Up = time.Minute }, false},
		{"it is silent", func(c *threeHosts) { c.lastReported("m1", time.Second) }, false},
		{"an operator has detached the primary", func(c *threeHosts) { c.backend("h1").Status = cluster.StatusDetached }, false},
		{"an operator has accepted the loss", func(c *threeHosts) { c.State.Successor = "h2" }, false},
	})
}

func TestColdStartGivesUpFailover(t *testing.T) {
	yields := func(p *pass) bool { return p.yieldsToStart(p.state.Backend("h1")) }
	checkHostsVariants(t, yields, func(c *threeHosts) {
		c.beginFailover()
		c.powerFailure()
	}, []hostsVariant[bool]{
		{"the failover could lose commits", nil, true},
		{"there was no power failure", func(c *threeHosts) { c.reports["m3"].Up = time.Hour }, false},
		{"a standby is synchronous", func(c *threeHosts) { c.synchronous("h2") }, false},
		{"the agent intends a start, but a standby has all WAL", func(c *threeHosts) { c.local("m1").Clean, c.local("m1").Untried = true, true }, false},
		{"an operator has accepted the loss", func(c *threeHosts) { c.State.Successor = "h2" }, false},
		{"the old primary needs a rebuild", func(c *threeHosts) { c.backend("h1").Rebuild = true }, false},
	})
}
