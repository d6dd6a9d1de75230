package failover

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestSitesAreRecorded(t *testing.T) {
	recorded := func(p *pass) map[string]string {
		p.recordSites()
		return p.state.Sites
	}
	const none, three, four = "map[]", "map[m1:a m2:a m3:b]", "map[m1:a m2:a m3:b m4:b]"
	label := func(s *syncScene, sites ...string) {
		for i, site := range sites {
			s.report(s.in.Voters[i], func(r *cluster.Reported) { r.Site = site })
		}
	}
	checkSyncRows(t, nil, recorded, []syncRow{
		{"every voter has a site", func(s *syncScene) { label(s, "a", "a", "b") }, three},
		{"one voter has none", func(s *syncScene) { label(s, "a", "a") }, none},
	})
	checkSyncRows(t, (*syncScene).twoSites, recorded, []syncRow{
		{"no voter has a site anymore", nil, none},
		{"one voter still has its site", func(s *syncScene) { label(s, "a") }, three},
		{"one voter has not reported", func(s *syncScene) { delete(s.in.Reports, "m3") }, three},
	})
	checkSyncRows(t, func(s *syncScene) { s.twoSites(); label(s, "a", "a", "b"); s.state.Sites["m4"] = "b" }, recorded, []syncRow{
		{"the non-voter m4 has left no trace", nil, three},
		{"m4 reports", func(s *syncScene) { s.report("m4", func(r *cluster.Reported) { r.At = s.ago(0) }) }, four},
		{"m4 is the agent of a backend", func(s *syncScene) { s.backend("h3").Agent = "m4" }, four},
		{"m4 may return after a takeover", func(s *syncScene) { s.state.Takeovers = []cluster.Takeover{{Member: "m1", Off: []string{"m4"}}} }, four},
	})
}

func TestSiteKeepsItsAddresses(t *testing.T) {
	const address = "10.0.2.100/24"
	// The only member of site b is unreachable.
	checkSyncRows(t, func(s *syncScene) {
		s.twoSites()
		s.silentFor("m3", 9)
		s.state.Addresses = []cluster.Address{{Address: address}}
	}, (*pass).addressesOfSites, []syncRow{
		{"the member neither holds nor lists the address", nil, "[]"},
		{"it holds the address", func(s *syncScene) { s.state.Addresses[0].Holder = "m3" }, "[" + address + "]"},
		{"it lists the address", func(s *syncScene) {
			s.report("m3", func(r *cluster.Reported) { r.Links = []cluster.Link{{Address: address}} })
		}, "[" + address + "]"},
	})
}

func TestMembersAreInSameCut(t *testing.T) {
	held := cluster.Address{Address: "10.0.2.100/24", Holder: "m2"}
	sameCut := func(p *pass) bool { return p.inSameCut(held, "m3") }
	checkSyncRows(t, func(s *syncScene) {
		s.everyReport(func(r *cluster.Reported) { r.TurnedAway = r.Member != "m1" })
	}, sameCut, []syncRow{
		{"both have turned clients away", nil, "true"},
		{"the holder has not", func(s *syncScene) { s.report("m2", func(r *cluster.Reported) { r.TurnedAway = false }) }, "false"},
		{"the other member has not", func(s *syncScene) { s.report("m3", func(r *cluster.Reported) { r.TurnedAway = false }) }, "false"},
		{"the holder is stopping", func(s *syncScene) { s.report("m2", func(r *cluster.Reported) { r.Leaving = true }) }, "false"},
	})
	checkSyncRows(t, func(s *syncScene) {
		s.state.Sites = map[string]string{"m1": "a", "m2": "b", "m3": "b"}
		s.everyReport(func(r *cluster.Reported) {
			r.Links = []cluster.Link{{Address: held.Address, Carrier: true, Gateway: true}}
		})
		s.missedBy("h1", "m2", "m3")
	}, sameCut, []syncRow{
		{"both miss the primary", nil, "true"},
		{"the holder reaches it", func(s *syncScene) { s.probe("m2", "h1").Alive = true }, "false"},
		{"the other member reaches it", func(s *syncScene) { s.probe("m3", "h1").Alive = true }, "false"},
		{"the cluster has no sites", func(s *syncScene) { s.state.Sites = nil }, "false"},
		{"the holder has no carrier", func(s *syncScene) { s.in.Reports["m2"].Links[0].Carrier = false }, "false"},
	})
}

func TestGuaranteeLacksRemoteStandby(t *testing.T) {
	checkSyncRows(t, (*syncScene).otherSite, func(p *pass) bool { return p.lacksRemote(p.state.Guarantee) }, []syncRow{
		{"the near h2 is listed instead of the remote h3", nil, "true"},
		{"any site will do", func(s *syncScene) { s.state.Guarantee.Rule.OtherSite = false }, "false"},
		{"h2 is remote too", func(s *syncScene) { s.state.Sites["m2"] = "b" }, "false"},
		{"no standby is remote", func(s *syncScene) { s.state.Sites["m3"] = "a" }, "false"},
		{"h3 is listed too", func(s *syncScene) {
			s.state.Guarantee.Standbys = []cluster.GuaranteedBy{{Backend: "h2"}, {Backend: "h3"}}
		}, "false"},
	})
}

func TestNearStandbyWouldWin(t *testing.T) {
	preferred := cluster.Preference{Rank: 1}
	for _, c := range []struct {
		name        string
		best, other candidate
		want        bool
	}{
		{"only the other standby is near", candidate{}, candidate{near: true}, true},
		{"both are near", candidate{near: true}, candidate{near: true, preference: preferred}, false},
		{"both are remote", candidate{}, candidate{preference: preferred}, false},
		{"the near standby cannot write", candidate{}, candidate{near: true, unfit: true}, false},
	} {
		c.best.end, c.other.end = 100, 90
		if got := nearStandby(c.best, []candidate{c.other}) != nil; got != c.want {
			t.Errorf("%s: got %t, want %t", c.name, got, c.want)
		}
	}
}
