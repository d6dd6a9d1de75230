package failover

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// useVirtualIPForReads turns the virtual IP into one for reads. No standby lags.
func (c *threeHosts) useVirtualIPForReads() {
	for member := range c.reports {
		c.virtualIPLink(member).Reads = &cluster.Reads{Near: true}
	}
}

func (c *threeHosts) readsOn(member string) *cluster.Reads { return c.virtualIPLink(member).Reads }

// readOnlyFromStandbys keeps the virtual IP for reads from the primary.
func (c *threeHosts) readOnlyFromStandbys() {
	for member := range c.reports {
		c.readsOn(member).StandbysOnly = true
	}
}

func TestReadAddressRanksHolders(t *testing.T) {
	// The ranks are 0 for a synchronous standby, 1 for another, 2 for no server, 3 for the primary, and 4 for unfit.
	ranks := func(p *pass) string {
		var all []string
		for _, r := range p.readHolders(hostsVirtualIP) {
			all = append(all, fmt.Sprint(r.member, ":", p.readRank(&r)))
		}
		return strings.Join(all, " ")
	}
	const healthy, withoutThird, thirdUnfit = "m3:0 m2:1 m1:3", "m2:1 m1:3", "m2:1 m1:3 m3:4"
	checkHostsVariants(t, ranks, func(c *threeHosts) {
		c.addVirtualIP("m2")
		c.useVirtualIPForReads()
		c.synchronous("h3")
	}, []hostsVariant[string]{
		{"the third server is the synchronous standby", nil, healthy},
		{"it lags", func(c *threeHosts) { c.readsOn("m3").Late = time.Second }, thirdUnfit},
		{"it is down", func(c *threeHosts) { c.markDown("h3", 0) }, thirdUnfit},
		{"it confirms no WAL", func(c *threeHosts) { c.local("m1").Stalled = []string{"h3"} }, thirdUnfit},
		{"a majority does not reach it", func(c *threeHosts) { c.probes("h3", probeIsCut(time.Second), "m1", "m2") }, thirdUnfit},
		{"its member is unfit", func(c *threeHosts) { c.virtualIPLink("m3").Carrier = false }, withoutThird},
		{"its member misses the primary", func(c *threeHosts) { c.probes("h1", probeTimesOut(time.Second), "m3") }, withoutThird},
		{"its member uses the virtual IP for writes", func(c *threeHosts) { c.virtualIPLink("m3").Reads = nil }, withoutThird},
		{"it uses only another virtual IP for reads", func(c *threeHosts) {
			c.virtualIPLink("m3").Reads = nil
			c.reports["m3"].Links = append(c.reports["m3"].Links, cluster.Link{Address: hostsOtherIP, Reads: &cluster.Reads{}})
		}, withoutThird},
		{"the holder misses the primary", func(c *threeHosts) { c.probes("h1", probeTimesOut(time.Second), "m2") }, healthy},
		{"the holder's standby confirms no WAL", func(c *threeHosts) { c.local("m1").Stalled = []string{"h2"} }, healthy},
		{"no member reaches the primary", func(c *threeHosts) { c.probes("h1", probeTimesOut(time.Second)) }, healthy},
		{"the primary must get no reads", (*threeHosts).readOnlyFromStandbys, "m3:0 m2:1 m1:4"},
		{"a member has no server", func(c *threeHosts) { c.dropAgent("h3") }, "m2:1 m3:2 m1:3"},
		{"it has none, and no standby is up", func(c *threeHosts) { c.dropAgent("h3"); c.markDown("h2", 0); c.markDown("h3", 0) }, "m1:3 m3:3 m2:4"},
	})
}

// readAddressMove is a rule that assigns the virtual IP, and returns its new holder with the reason, or "" if it stays.
func readAddressMove(p *pass) string {
	if assignAddresses(p); len(p.commands) == 0 {
		return ""
	}
	return p.commands[0].Member + ": " + p.commands[0].Reason
}

func TestReadAddressLeavesStandby(t *testing.T) {
	onStandby := func(c *threeHosts) { c.addVirtualIP("m3"); c.useVirtualIPForReads() }
	checkHostsVariants(t, readAddressMove, onStandby, []hostsVariant[string]{
		{"the holder's standby is as good as the other", nil, ""},
		{"it is down", func(c *threeHosts) { c.markDown("h3", 0) }, "m2: h2 is a standby"},
		{"it is being restarted", func(c *threeHosts) { c.markDown("h3", 0); c.State.Restart = &cluster.Restart{Standby: "h3"} }, ""},
		{"the holder is unreachable", func(c *threeHosts) { c.lastReported("m3", time.Second) }, "m2: m3 is unreachable"},
		{"it has yet to report to a new leader", func(c *threeHosts) { c.elected(0, "m3") }, ""},
		{"no member is fit", (*threeHosts).dropCarriers, ": m3 has no carrier on its interface"},
	})
	checkHostsVariants(t, readAddressMove, func(c *threeHosts) { onStandby(c); c.backend("h2").Preference.Rank = 1 }, []hostsVariant[string]{
		{"the other standby has a higher priority", nil, "m2: h2 has a higher failover_priority"},
		{"it is near balance.max_lag", func(c *threeHosts) { c.readsOn("m2").Near = false }, ""},
		{"it has just come up", func(c *threeHosts) { c.Known.Status["h2"] = c.ago(time.Second) }, ""},
		{"its member has just started", func(c *threeHosts) { c.reports["m2"].Up = time.Second }, ""},
	})
	checkHostsVariants(t, readAddressMove, func(c *threeHosts) { onStandby(c); c.readsOn("m3").Late = 30 * time.Second }, []hostsVariant[string]{
		{"the holder's standby has lagged for 30 s", nil, "m2: h3 has exceeded balance.max_lag for 30s"},
		{"it has lagged for less", func(c *threeHosts) { c.readsOn("m3").Late = 29 * time.Second }, ""},
		{"the other is near balance.max_lag", func(c *threeHosts) { c.readsOn("m2").Near = false }, ""},
		{"the other lags too, and has a higher priority", func(c *threeHosts) {
			c.readsOn("m2").Late, c.backend("h2").Preference.Rank = time.Second, 1
			c.probes("h3", probeIsCut(time.Second), "m1", "m2")
		}, "m1: h3 has exceeded balance.max_lag for 30s"},
	})
	checkHostsVariants(t, readAddressMove, func(c *threeHosts) { onStandby(c); c.markDown("h2", 0); c.markDown("h3", 0) }, []hostsVariant[string]{
		{"both standbys are down", nil, "m1: there is no standby"},
		{"the primary must get no reads", (*threeHosts).readOnlyFromStandbys, ": there is no standby"},
		{"there is no primary either", func(c *threeHosts) { c.State.Primary, c.State.Former = "", "h1" }, ""},
		{"the holder has no server, and can use the primary", func(c *threeHosts) { c.dropAgent("h3") }, ""},
	})
}

func TestReadAddressLeavesPrimary(t *testing.T) {
	noStandby := func(c *threeHosts) { c.markDown("h2", 0); c.markDown("h3", 0) }
	checkHostsVariants(t, readAddressMove, func(c *threeHosts) {
		c.addVirtualIP("m1")
		c.useVirtualIPForReads()
		c.readsOn("m1").Promoted = true
	}, []hostsVariant[string]{
		{"the holder has sessions from before its promotion", nil, ""},
		{"they have ended", func(c *threeHosts) { c.readsOn("m1").Promoted = false }, "m2: h2 is a standby"},
		{"its server is no longer the primary", func(c *threeHosts) { c.State.Primary, c.State.Former = "", "h1" }, "m2: h2 is a standby"},
		{"it no longer has a server", func(c *threeHosts) { c.dropAgent("h1") }, "m2: h2 is a standby"},
		{"there is no standby", noStandby, ""},
		{"the primary must get no reads", (*threeHosts).readOnlyFromStandbys, ""},
		{"it must get none, and there is no standby", func(c *threeHosts) { noStandby(c); c.readOnlyFromStandbys() }, ": there is no standby"},
		{"only another virtual IP is for reads", func(c *threeHosts) {
			c.addVirtualIP("")
			c.reports["m1"].Links = append(c.reports["m1"].Links, cluster.Link{Address: hostsOtherIP, Reads: &cluster.Reads{}})
		}, "m2: it had no holder"},
	})
}
