package scenario

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// TestPromisesWithSites checks what a round demands while h1 is the primary. The limit applies if there is no wait.
func TestPromisesWithSites(t *testing.T) {
	const short, long = 10 * time.Second, 20 * time.Second
	for _, c := range []struct {
		installation, fault, host, peer string
		wait                            wait
		limit                           time.Duration
	}{
		{"five/three-sites/strict", siteLost, "h1", "", "", short},
		{"five/three-sites/strict/excluded", siteLost, "h1", "", waitStrict, short},
		{"witness/three-sites", siteIsolated, "h1", "", "", short},
		{"witness/three-sites/strict", siteIsolated, "h2", "", waitStrict, short},
		{"witness/three-sites/strict", siteIsolated, "w1", "", "", short},
		{"witness/three-sites/off/excluded", siteLost, "h1", "", waitExcluded, short},
		{"five/two-sites", siteBooted, "h1", "", waitMajority, short},
		{"five/two-sites", siteBooted, "h4", "", "", short},
		{"three/two-sites/strict", "host-lost", "h1", "", "", short},
		{"three/two-sites/strict", "host-lost", "h3", "", waitStrict, short},
		{"three/two-sites/strict", "pair-cut", "h1", "h3", waitStrict, long},
		{"three/three-sites/strict", "pair-cut", "h1", "h3", "", long},
		{"three/strict", "host-lost", "h3", "", "", long},
	} {
		in, err := site.Parse(c.installation)
		if err != nil {
			t.Fatal(err)
		}
		cluster := &rig.Cluster{}
		for _, plan := range sitePlans(in) {
			s := &rig.Site{}
			for _, name := range plan.Hosts {
				s.Hosts = append(s.Hosts, &rig.Host{Name: name, Site: s, HasServer: strings.HasPrefix(name, "h")})
			}
			cluster.Hosts = append(cluster.Hosts, s.Hosts...)
		}
		s := injection{name: c.fault, host: cluster.Host(c.host), peer: cluster.Host(c.peer)}
		if slices.Contains(wholeSite, c.fault) {
			s.alsoAffects = s.host.Site.Hosts
		}
		chaos := Chaos{plan: &site.Plan{Site: in}}
		wait, limit := chaos.waitWithSites(s, cluster.Hosts, cluster.Host("h1")), chaos.outageLimit([]injection{s})
		if wait != c.wait || limit != c.limit {
			t.Errorf("%s, %s on %s: got %q and %v, want %q and %v", c.installation, c.fault, c.host, wait, limit, c.wait, c.limit)
		}
	}
}
