package diagnosis

import (
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// twoSites returns a healthy cluster whose primary h1 and standby h2 are at east. h3 and h4 are at west, and h3
// confirms the commits. The witness w is at the given site.
func twoSites(witness string) *Snapshot {
	s := &Snapshot{Now: testStart, Managed: true, Reports: cluster.Reports{}, State: &cluster.State{
		Primary: "h1", Sites: map[string]string{"h1": "east", "h2": "east", "h3": "west", "h4": "west", "w": witness},
	}}
	for _, name := range []string{"h1", "h2", "h3", "h4", "w"} {
		s.Members = append(s.Members, Member{Name: name, Votes: true})
		s.Reports[name] = cluster.Reported{At: s.Now, Report: cluster.Report{Site: s.State.Sites[name]}}
		if name != "w" {
			s.State.Backends = append(s.State.Backends, cluster.Backend{Name: name, Agent: name, Status: cluster.StatusUp, Role: cluster.RoleStandby})
		}
	}
	s.State.Backends[0].Role = cluster.RolePrimary
	confirmedBy(s, "h3")
	return s
}

// confirmedBy lets any one of the standbys confirm a commit.
func confirmedBy(s *Snapshot, standbys ...string) {
	g := &cluster.Guarantee{Rule: cluster.SyncRule{Standbys: 1, OtherSite: true}, Num: 1, InForce: true}
	for _, name := range standbys {
		g.Standbys = append(g.Standbys, cluster.GuaranteedBy{Backend: name})
	}
	s.State.Guarantee, s.State.Sync = g, cluster.Sync{Method: cluster.SyncAny, Num: 1, Standbys: standbys}
}

// TestAddressOfLostSite loses a site that had the leader, so that the new leader has no report from there.
func TestAddressOfLostSite(t *testing.T) {
	s := twoSites("east")
	s.State.Addresses = []cluster.Address{{Address: "10.2.0.100/24", Holder: "h3"}}
	delete(s.Reports, "h3")
	for want, lost := range []bool{false, true} {
		s.Members[2].Lost = lost
		if got := addresses(s); len(got) != want {
			t.Errorf("lost %t: got the findings %+v, want %d", lost, got, want)
		}
	}
}

func TestSites(t *testing.T) {
	for _, tt := range []struct {
		name, witness   string
		change          func(*Snapshot)
		costs, problems string // the cost of each site in the order of their names, and the kinds that begin with "site"
		text            string // part of a site's text
	}{
		{name: "three sites", witness: "x", costs: "nothing nothing nothing", text: "another site takes over"},
		{name: "two sites", witness: "east", costs: "command nothing", text: "pgproxy takeover"},
		{name: "witness at the wrong site", witness: "west", costs: "nothing command", problems: "site_majority"},
		{name: "asynchronous", witness: "east", costs: "commits nothing", text: "commits and a command", change: func(s *Snapshot) {
			s.State.Guarantee, s.State.Sync = nil, cluster.Sync{}
		}},
		{name: "the neighbor confirms", witness: "x", costs: "commits nothing nothing", problems: "site_unprotected", text: "commits and a command", change: func(s *Snapshot) { confirmedBy(s, "h2") }},
		{name: "the neighbor may confirm", witness: "x", costs: "commits nothing nothing", change: func(s *Snapshot) { confirmedBy(s, "h2", "h3") }},
		{name: "any site may confirm", witness: "x", costs: "commits nothing nothing", text: "failover.synchronous_site: other", change: func(s *Snapshot) {
			confirmedBy(s, "h2", "h3")
			s.State.Guarantee.Rule.OtherSite = false
		}},
		{name: "no standby confirms", witness: "x", costs: "commits nothing nothing", change: func(s *Snapshot) { confirmedBy(s) }},
		{name: "catching up", witness: "x", costs: "commits nothing nothing", change: func(s *Snapshot) { s.State.Guarantee.Suspended = s.Now }},
		{name: "strict", witness: "x", costs: "command command nothing", text: "strict would", change: func(s *Snapshot) { s.State.Guarantee.Rule.Strict = true }},
		{name: "strict at any site", witness: "x", costs: "nothing nothing nothing", change: func(s *Snapshot) {
			s.State.Guarantee.Rule = cluster.SyncRule{Strict: true, Standbys: 1}
		}},
		{name: "the operator's list", witness: "x", costs: "command command nothing", text: "synchronous_standby_names", change: func(s *Snapshot) {
			s.State.Guarantee, s.Observations = nil, map[string]cluster.Observation{"h1": {SyncNames: "h3"}}
		}},
		{name: "the witness is lost", witness: "x", costs: "command command nothing", change: func(s *Snapshot) { s.Members[4].Lost = true }},
		{name: "the witness has no vote yet", witness: "x", costs: "command command nothing", change: func(s *Snapshot) { s.Members[4].Votes = false }},
		{name: "failover off", witness: "x", costs: "command nothing nothing", text: "failover on", change: func(s *Snapshot) { s.State.FailoverOff = true }},
		{name: "priority 0", witness: "x", costs: "command nothing nothing", text: "pgproxy promote", change: func(s *Snapshot) {
			s.State.Backends[2].Preference.Rank, s.State.Backends[3].Preference.Rank = -1, -1
		}},
		{name: "no remote standby", witness: "x", costs: "commits nothing nothing", text: "no other site", change: func(s *Snapshot) {
			s.State.Backends[2].Status, s.State.Backends[3].Rebuild = cluster.StatusDown, true
		}},
		{name: "strict with an excluded neighbor", witness: "x", costs: "nothing command nothing", change: func(s *Snapshot) {
			s.State.Guarantee.Rule, s.State.Backends[1].Preference.Async = cluster.SyncRule{Strict: true, Standbys: 1}, true
		}},
		{name: "near standbys fill the list", witness: "x", costs: "command command nothing", change: func(s *Snapshot) {
			s.State.Guarantee.Rule.Strict, s.State.Guarantee.Rule.Standbys = true, 3
		}},
		{name: "an absent member delays the sites", witness: "x", problems: "site_missing", change: func(s *Snapshot) {
			s.State.Sites, s.State.Guarantee = nil, nil
			delete(s.Reports, "w")
		}},
		{name: "no majority", witness: "west", change: func(s *Snapshot) { s.CutOff = true }},
		{name: "another manager", witness: "west", change: func(s *Snapshot) { s.Managed = false }},
		{name: "a member without a site", problems: "site_missing", change: func(s *Snapshot) {
			s.State.Sites, s.State.Guarantee = nil, nil
		}},
	} {
		s := twoSites(tt.witness)
		if tt.change != nil {
			tt.change(s)
		}
		var costs, problems []string
		sites := Sites(*s)
		for _, site := range sites {
			costs = append(costs, string(site.Loss))
		}
		for _, f := range Find(*s) {
			if strings.HasPrefix(f.Kind, "site") {
				problems = append(problems, f.Kind)
			}
		}
		if got := strings.Join(costs, " "); got != tt.costs {
			t.Errorf("%s: the costs are %q, want %q", tt.name, got, tt.costs)
		}
		if got := strings.Join(problems, " "); got != tt.problems {
			t.Errorf("%s: the problems are %q, want %q", tt.name, got, tt.problems)
		}
		if tt.text != "" && !slices.ContainsFunc(sites, func(s Site) bool { return strings.Contains(s.Text, tt.text) }) {
			t.Errorf("%s: got %+v, want a text with %q", tt.name, sites, tt.text)
		}
	}
}

// TestAddressWithoutHolder checks that only the address for replication of a site without the primary may be unassigned.
func TestAddressWithoutHolder(t *testing.T) {
	const address = "10.0.0.9/24"
	for _, tt := range []struct {
		member      string
		replication bool
		want        int
	}{{"h3", true, 0}, {"h3", false, 1}, {"h2", true, 1}} {
		s := twoSites("east")
		s.State.Addresses = []cluster.Address{{Address: address}}
		s.Reports[tt.member] = cluster.Reported{At: s.Now, Report: cluster.Report{Links: []cluster.Link{{Address: address, Replication: tt.replication}}}}
		if got := addresses(s); len(got) != tt.want {
			t.Errorf("%+v: got the findings %+v, want %d", tt, got, tt.want)
		}
	}
}

// TestAddressFar checks that only an address for writes that the primary's site also lists is noted.
func TestAddressFar(t *testing.T) {
	for _, tt := range []struct {
		holder, lists string
		reads         *cluster.Reads
		want          int
	}{{"h3", "h2", nil, 1}, {"h3", "h4", nil, 0}, {"h1", "h2", nil, 0}, {"h3", "h2", &cluster.Reads{}, 0}} {
		s := twoSites("east")
		s.State.Addresses = []cluster.Address{{Address: "A", Holder: tt.holder}}
		s.Reports[tt.lists] = cluster.Reported{At: s.Now, Report: cluster.Report{Links: []cluster.Link{{Address: "A", Reads: tt.reads}}}}
		if got := addressFar(s); len(got) != tt.want {
			t.Errorf("%+v: got the findings %+v, want %d", tt, got, tt.want)
		}
	}
}
