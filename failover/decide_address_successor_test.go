package failover

import (
	"testing"
	"time"
)

func TestSuccessorHasHadItsTurn(t *testing.T) {
	checkHostsVariants(t, func(p *pass) string { return p.fittest(hostsVirtualIP) }, func(c *threeHosts) {
		c.addVirtualIP("m1")
		c.reports["m1"].Leaving, c.reports["m3"].Up = true, time.Minute
	}, []hostsVariant[string]{
		{"the holder stops, and one member has restarted lately", nil, "m3"},
		{"the holder does not stop", func(c *threeHosts) { c.reports["m1"].Leaving = false }, "m2"},
		{"the State does not have the virtual IP yet", func(c *threeHosts) { c.State.Addresses = nil }, "m2"},
		{"no member is fit", (*threeHosts).dropCarriers, ""},
	})
}

func TestSuccessorForReads(t *testing.T) {
	checkHostsVariants(t, holderOfVirtualIP, func(c *threeHosts) {
		c.addVirtualIP("m4")
		c.useVirtualIPForReads()
		c.reports["m4"] = new(*c.reports["m1"])
		c.reports["m4"].Leaving, c.reports["m4"].Local, c.reports["m3"].Up, c.Voters = true, nil, time.Minute, append(c.Voters, "m4")
	}, []hostsVariant[string]{
		{"the holder stops, and one standby's member has restarted lately", nil, "m3"},
		{"the other standby has a higher priority", func(c *threeHosts) { c.backend("h2").Preference.Rank = 1 }, "m2"},
		{"both standbys are down", func(c *threeHosts) { c.markDown("h2", 0); c.markDown("h3", 0) }, "m1"},
	})
}
