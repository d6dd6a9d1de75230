package failover

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// These tests check the parts of decide.go that all steps share.

func TestPassSaysWhatItAwaits(t *testing.T) {
	empty := func(c *threeHosts) {
		*c.State, c.Backends = cluster.State{Epoch: 5, Format: cluster.Format}, []cluster.Spec{}
	}
	checkHostsVariants(t, (*pass).withoutBackends, empty, []hostsVariant[bool]{
		{"the members only share virtual IPs", nil, true},
		{"the leader does not know the backends yet", func(c *threeHosts) { c.Backends = nil }, false},
		{"its file lists one", func(c *threeHosts) { c.Backends = []cluster.Spec{{Name: "h1"}} }, false},
	})
	checkHostsVariants(t, func(p *pass) bool { return Decide(p.in).Waiting != "" }, nil, []hostsVariant[bool]{
		{"the primary is up", nil, false},
		{"it is down", func(c *threeHosts) { c.markDown("h1", 0); c.probes("h1", probeFindsStartup) }, true},
		{"a switchover is in progress", (*threeHosts).beginSwitchover, true},
		{"there are no backends", empty, false},
		{"a restore is recorded for the removed backends", func(c *threeHosts) { empty(c); c.State.Restore = &cluster.Restore{Backend: "h1"} }, false},
	})
}

func TestPassListsGoneStandbys(t *testing.T) {
	checkHostsVariants(t, func(p *pass) bool { return slices.Contains(Decide(p.in).Gone, "h2") }, func(c *threeHosts) {
		c.Rule = &cluster.SyncRule{Method: cluster.SyncFirst, Standbys: 1}
		c.apply(cluster.Command{Kind: cluster.KindGuarantee, Backend: "h1", Chosen: &cluster.Chosen{Rule: *c.Rule, Num: 1, Names: []string{"h2"}}})
	}, []hostsVariant[bool]{
		{"the synchronous standby does not stream", nil, true},
		{"it streams", func(c *threeHosts) { c.local("m1").Followers = []string{"h2"} }, false},
		{"the agent cannot query the primary", func(c *threeHosts) { c.local("m1").Server = cluster.ServerHung }, false},
		{"the agent is silent", func(c *threeHosts) { c.lastReported("m1", time.Second) }, false},
	})
}

func TestPassAdoptsConfiguration(t *testing.T) {
	adopted := func(p *pass) string {
		if p.adoptConfiguration(); len(p.commands) > 0 {
			return "adopted"
		}
		return p.waiting
	}
	removeHost := func(c *threeHosts) { c.State.Hosts = []cluster.Host{{Name: "m1", Removed: true}} }
	checkHostsVariants(t, adopted, func(c *threeHosts) {
		for _, b := range c.State.Backends {
			b.Weight++
			c.Backends = append(c.Backends, b.Spec())
		}
	}, []hostsVariant[string]{
		{"all members have new weights", nil, "adopted"},
		{"the leader has no list", func(c *threeHosts) { c.Backends = nil }, ""},
		{"a switchover is in progress", (*threeHosts).beginSwitchover, ""},
		{"a member has yet to report to a new leader", func(c *threeHosts) { c.elected(0, "m3") }, ""},
		{"the primary's host is removed, but listed", removeHost, "adopted"},
		{"it is removed and not listed", func(c *threeHosts) { removeHost(c); c.Backends = c.Backends[1:] }, ""},
		{"the files omit a lost primary", func(c *threeHosts) {
			c.apply(cluster.Command{Kind: cluster.KindClearPrimary})
			c.Backends = c.Backends[1:]
		}, "adopted"},
	})
}

func TestPassAgreesOnAddresses(t *testing.T) {
	const old, changed = "10.0.0.8/24", "10.0.0.9/24"
	checkHostsVariants(t, func(p *pass) string { return strings.Join(p.agreedAddresses(), " ") }, func(c *threeHosts) {
		c.State.Addresses = []cluster.Address{{Address: old}}
		for _, r := range c.reports {
			r.Links = []cluster.Link{{Address: changed}}
		}
	}, []hostsVariant[string]{
		{"all members list another address", nil, changed},
		{"one lists the old address", func(c *threeHosts) { c.reports["m3"].Links[0].Address = old }, old},
		{"one lists none", func(c *threeHosts) { c.reports["m3"].Links = nil }, old},
		{"a member with the old address is unreachable", func(c *threeHosts) { c.reports["m3"].Links[0].Address = old; c.lastReported("m3", time.Second) }, changed},
		{"only a witness is a reachable voter", func(c *threeHosts) { c.Voters, c.reports["m2"].Witness = []string{"m2"}, true }, old},
	})
}

func TestPassRecognizesServers(t *testing.T) {
	type seen struct{ asPrimary, asStandby, streaming bool }
	rule := func(p *pass) seen {
		o, _ := p.observation(p.state.Backend("h2"))
		return seen{p.seenAsPrimary(o), p.seenAsStandby(o), streamsOn(o, 1)}
	}
	shows := func(change func(*cluster.ProbeResult)) func(*threeHosts) {
		return func(c *threeHosts) { c.probes("h2", change) }
	}
	promote := func(s *cluster.ProbeResult) { s.Role, s.Streaming = cluster.RolePrimary, false }
	checkHostsVariants(t, rule, nil, []hostsVariant[seen]{
		{"a standby streams", nil, seen{asStandby: true, streaming: true}},
		{"no system is recorded yet", func(c *threeHosts) { c.State.SystemID = 0 }, seen{asStandby: true, streaming: true}},
		{"it streams another timeline", shows(func(s *cluster.ProbeResult) { s.Timeline = 2 }), seen{asStandby: true}},
		{"it belongs to another system", shows(func(s *cluster.ProbeResult) { s.SystemID, s.Streaming = 8, false }), seen{}},
		{"it was promoted", shows(promote), seen{asPrimary: true}},
		{"it is the primary of another system", shows(func(s *cluster.ProbeResult) { promote(s); s.SystemID = 8 }), seen{}},
	})
}

func TestPassFindsOtherPrimaries(t *testing.T) {
	others := func(p *pass) string {
		var names []string
		for _, o := range p.observedPrimaries("h1") {
			names = append(names, o.Backend)
		}
		return strings.Join(names, " ")
	}
	primary := func(c *threeHosts, backend string, started time.Duration) {
		c.probes(backend, func(s *cluster.ProbeResult) { s.Role, s.PostmasterAt = cluster.RolePrimary, c.ago(started) })
	}
	checkHostsVariants(t, others, func(c *threeHosts) { primary(c, "h2", time.Minute) }, []hostsVariant[string]{
		{"a second server is a primary", nil, "h2"},
		{"it has stopped responding", func(c *threeHosts) { c.probes("h2", probeTimesOut(time.Second)) }, ""},
		{"it needs a rebuild", func(c *threeHosts) { c.backend("h2").Rebuild = true }, ""},
		{"a third server is one", func(c *threeHosts) { primary(c, "h3", time.Hour) }, "h2 h3"},
		{"the third backend leads to the second server", func(c *threeHosts) { primary(c, "h3", time.Minute) }, "h2"},
		{"the first backend does", func(c *threeHosts) { primary(c, "h1", time.Minute) }, ""},
		{"the first backend does, but is detached", func(c *threeHosts) { primary(c, "h1", time.Minute); c.backend("h1").Status = cluster.StatusDetached }, "h2"},
	})
}
