package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func (c *threeHosts) useVirtualIPForReplication() {
	for member := range c.reports {
		c.virtualIPLink(member).Replication = true
	}
}

func TestReplicationAddressFollowsPrimary(t *testing.T) {
	checkHostsVariants(t, holderOfVirtualIP, func(c *threeHosts) { c.addVirtualIP("m3"); c.useVirtualIPForReplication() }, []hostsVariant[string]{
		{"a standby's host has the virtual IP", nil, "m1"},
		{"the primary's host cannot take it", func(c *threeHosts) { c.virtualIPLink("m1").Carrier = false }, ""},
		{"that host has it, and its member is unreachable", func(c *threeHosts) { c.State.Addresses[0].Holder = "m1"; c.lastReported("m1", time.Minute) }, "m1"},
		{"that host has it, and its member stops", func(c *threeHosts) { c.State.Addresses[0].Holder, c.reports["m1"].Leaving = "m1", true }, ""},
		{"only another virtual IP is for replication", func(c *threeHosts) {
			c.addVirtualIP("m3")
			c.reports["m1"].Links = append(c.reports["m1"].Links, cluster.Link{Address: hostsOtherIP, Replication: true})
		}, "m3"},
	})
}
