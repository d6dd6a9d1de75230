package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// hostsVirtualIP is the address of threeHosts.addVirtualIP, and hostsOtherIP is an address that the State does not have.
const hostsVirtualIP, hostsOtherIP = "10.0.0.100/24", "10.0.0.101/24"

// addVirtualIP adds a virtual IP for writes that every member could hold, and that holder has had for an hour.
func (c *threeHosts) addVirtualIP(holder string) {
	c.State.Addresses = []cluster.Address{{Address: hostsVirtualIP, Holder: holder, Since: c.ago(time.Hour)}}
	for _, r := range c.reports {
		r.Links = []cluster.Link{{Address: hostsVirtualIP, Carrier: true, Gateway: true}}
	}
}

func (c *threeHosts) virtualIPLink(member string) *cluster.Link { return &c.reports[member].Links[0] }

// dropCarriers makes all members unfit for the virtual IP.
func (c *threeHosts) dropCarriers() {
	for member := range c.reports {
		c.virtualIPLink(member).Carrier = false
	}
}

// missVirtualIP has m2 and m3 fail for d to connect to the virtual IP.
func (c *threeHosts) missVirtualIP(d time.Duration) {
	unreached := []cluster.Unreached{{Address: hostsVirtualIP, Holder: c.State.Addresses[0].Holder, For: d}}
	c.reports["m2"].Unreached, c.reports["m3"].Unreached = unreached, unreached
}

// holderOfVirtualIP is a rule that assigns the virtual IPs, and returns the holder of the first.
func holderOfVirtualIP(p *pass) string {
	assignAddresses(p)
	return p.state.Addresses[0].Holder
}

func TestHolderIsReplaced(t *testing.T) {
	type move struct {
		to        string
		hasReason bool
	}
	rule := func(p *pass) move { next, why := p.nextHolder(p.state.Addresses[0]); return move{next, why != ""} }
	stays, moves := move{"m3", false}, move{"m2", true}
	turnedAway := func(c *threeHosts) { c.reports["m3"].TurnsAway, c.reports["m3"].TurnedAway = true, true }
	bothTurnedAway := func(c *threeHosts) { turnedAway(c); c.reports["m2"].TurnedAway = true }
	checkHostsVariants(t, rule, func(c *threeHosts) { c.State.Tolerance = 3 * time.Second; c.addVirtualIP("m3") }, []hostsVariant[move]{
		{"the holder is fit", nil, stays},
		{"it is silent within the tolerance", func(c *threeHosts) { c.lastReported("m3", 4*time.Second) }, stays},
		{"it is given up", func(c *threeHosts) { c.lastReported("m3", 5*time.Second) }, moves},
		{"it is given up, and no member is fit", func(c *threeHosts) { c.lastReported("m3", time.Minute); c.dropCarriers() }, stays},
		{"it was removed, and no member is fit", func(c *threeHosts) { c.Voters = c.Voters[:2]; c.dropCarriers() }, move{"", true}},
		{"there is no holder, and no member is fit", func(c *threeHosts) { c.addVirtualIP(""); c.dropCarriers() }, move{}},
		{"it turns its clients away", turnedAway, moves},
		{"the next member has just done so too", bothTurnedAway, stays},
		{"both did, and the holder is given up", func(c *threeHosts) { bothTurnedAway(c); c.lastReported("m3", time.Minute) }, moves},
	})
	checkHostsVariants(t, holderOfVirtualIP, func(c *threeHosts) { c.addVirtualIP("") }, []hostsVariant[string]{
		{"all members are fit", nil, "m2"},
		{"the leader is not", func(c *threeHosts) { c.virtualIPLink("m2").Failed = true }, "m1"},
		{"the leader is not, and one has yet to report", func(c *threeHosts) { c.virtualIPLink("m2").Failed = true; c.elected(0, "m1") }, "m3"},
	})
}

func TestHolderLosesNetwork(t *testing.T) {
	unfit := func(p *pass) bool { return p.whyCannotHold("m1", hostsVirtualIP, 5*time.Second) != "" }
	offline := func(d time.Duration, carrier, gateway bool) func(*threeHosts) {
		return func(c *threeHosts) { l := c.virtualIPLink("m1"); l.Carrier, l.Gateway, l.Offline = carrier, gateway, d }
	}
	checkHostsVariants(t, unfit, func(c *threeHosts) { c.addVirtualIP("m1") }, []hostsVariant[bool]{
		{"the holder is online", nil, false},
		{"it has had no carrier for the wait", offline(5*time.Second, false, true), true},
		{"it has had none for less", offline(4*time.Second, false, true), false},
		{"it has missed its gateway for less", offline(4*time.Second, true, false), false},
		{"a majority has missed the virtual IP for the wait", func(c *threeHosts) { c.missVirtualIP(5 * time.Second) }, true},
		{"it has missed it for less", func(c *threeHosts) { c.missVirtualIP(4 * time.Second) }, false},
		{"it has missed it on another holder", func(c *threeHosts) { c.addVirtualIP("m2"); c.missVirtualIP(time.Minute) }, false},
		{"the State does not have the virtual IP yet", func(c *threeHosts) { c.State.Addresses = nil }, false},
	})
	checkHostsVariants(t, unfit, func(c *threeHosts) {
		c.addVirtualIP("m1")
		offline(5*time.Second, true, false)(c)
		c.virtualIPLink("m2").Gateway = false
	}, []hostsVariant[bool]{
		{"the holder misses a gateway that one member reaches", nil, true},
		{"no member reaches it", func(c *threeHosts) { c.virtualIPLink("m3").Gateway = false }, false},
		{"that member is unreachable", func(c *threeHosts) { c.lastReported("m3", time.Second) }, false},
		{"it is a witness", func(c *threeHosts) { c.reports["m3"].Witness = true }, false},
		{"it reaches the gateway of another virtual IP", func(c *threeHosts) { c.virtualIPLink("m3").Address = hostsOtherIP }, false},
	})
}

func TestHolderMissesPrimary(t *testing.T) {
	type verdict struct{ passedOver, removed bool }
	rule := func(p *pass) verdict { return verdict{p.missesPrimary("m3"), p.cutFromPrimary("m3", 0)} }
	removed, passedOver := verdict{true, true}, verdict{passedOver: true}
	own := func(change func(*cluster.ProbeResult)) func(*threeHosts) {
		return func(c *threeHosts) { c.probes("h1", change, "m3") }
	}
	outOfStep := func(c *threeHosts) { c.probes("h1", probeSucceeded(3*time.Second), "m1") }
	checkHostsVariants(t, rule, own(probeIsCut(2*time.Second)), []hostsVariant[verdict]{
		{"one member is cut off from the primary", nil, removed},
		{"it reaches the primary", own(probeSucceeded(0)), verdict{}},
		{"it has lost a single packet", own(probeIsCut(600 * time.Millisecond)), passedOver},
		{"its next probe is cut off, but the last has succeeded", own(func(s *cluster.ProbeResult) { s.Alive = true }), verdict{}},
		{"a second member is cut off", func(c *threeHosts) { c.probes("h1", probeIsCut(2*time.Second), "m2") }, passedOver},
		{"all are cut off", func(c *threeHosts) { c.probes("h1", probeIsCut(2*time.Second)) }, verdict{}},
		{"another member has not probed since", outOfStep, passedOver},
		{"a member without a vote has probed instead", func(c *threeHosts) { outOfStep(c); c.reports["m4"] = c.reports["m2"] }, passedOver},
		{"the primary has just come up", func(c *threeHosts) { c.Known.Status["h1"] = c.ago(time.Second) }, passedOver},
		{"its status is down", func(c *threeHosts) { c.markDown("h1", time.Minute) }, verdict{}},
		{"there is no primary", func(c *threeHosts) { c.State.Primary, c.State.Former = "", "h1" }, verdict{}},
		{"the member is refused repeatedly", own(probeIsRefused(2 * time.Second)), removed},
		{"it has not probed since the others succeeded", func(c *threeHosts) {
			own(probeIsRefused(2 * time.Second))(c)
			c.probes("h1", probeSucceeded(100*time.Millisecond), "m1", "m2")
		}, passedOver},
	})
}
