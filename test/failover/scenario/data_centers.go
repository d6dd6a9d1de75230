package scenario

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// In this file, a site is a data center (rig.Site). The type site.Site describes a whole installation.

// These are the names of the faults of a whole site.
const (
	siteLost     = "site-lost"
	siteIsolated = "site-isolated"
	siteBooted   = "site-booted"
)

var wholeSite = []string{siteLost, siteIsolated, siteBooted}

const (
	// writesReturnWithSites replaces writesReturn after the loss of a site, a host or a server.
	writesReturnWithSites = 10 * time.Second
	// bootedAlone is how long a site runs before its link returns.
	bootedAlone = 20 * time.Second
)

// sitePlans returns the value of rig.Options.Sites for an installation.
func sitePlans(s site.Site) (plans []rig.SitePlan) {
	for i, hosts := range s.HostsBySite() {
		plans = append(plans, rig.SitePlan{Name: []string{"east", "west", "north"}[i], Hosts: hosts})
	}
	return plans
}

// siteFault returns an injection that affects the site of t.host, or in a third of the draws a site without a server
// if there is one. The site stays isolated until writes have returned and beforeLink has run.
func siteFault(t target, what string, begin func(*rig.Site) error, beforeLink func(context.Context, *rig.Site) error) injection {
	host := t.host
	if last := t.Hosts[len(t.Hosts)-1]; host != t.Primary && !last.HasServer && len(last.Site.Hosts) == 1 && t.random.IntN(3) == 0 {
		host = last
	}
	s := injection{
		what: fmt.Sprintf("the site %s (%s) %s", host.Site.Name, names(host.Site.Hosts), what),
		part: "network", host: host, alsoAffects: host.Site.Hosts, damages: host.Site.Hosts, persists: true,
		begin: func(context.Context) error { return begin(host.Site) },
		end: func(ctx context.Context) error {
			defer host.Site.Net.Reconnect()
			if beforeLink == nil {
				return nil
			}
			return beforeLink(ctx, host.Site)
		},
	}
	if host.Site == t.Primary.Site {
		s.mayReplace = t.Primary.Name
	}
	return s
}

func loseSite(t target) injection { return siteFault(t, "loses power", (*rig.Site).SwitchOff, nil) }

func isolateSite(t target) injection {
	return siteFault(t, "is cut off", func(s *rig.Site) error { s.Net.Isolate(); return nil }, nil).damaging()
}

func bootSiteAlone(t target) injection {
	return siteFault(t, "loses power, which returns before its link", (*rig.Site).SwitchOff, func(ctx context.Context, s *rig.Site) error {
		t.Log("  %s boots", s.Name)
		return errors.Join(s.SwitchOn(), t.superviseUntil(ctx, time.Now().Add(bootedAlone), nil))
	})
}

// unaffected returns the hosts that an injection leaves alone.
func (s injection) unaffected(hosts []*rig.Host) []*rig.Host {
	return slices.DeleteFunc(except(hosts, s.host), func(h *rig.Host) bool { return slices.Contains(s.alsoAffects, h) })
}

// waitWithSites returns the situation of the manual that a fault creates only because of the sites, or "".
func (c *Chaos) waitWithSites(s injection, hosts []*rig.Host, primary *rig.Host) wait {
	in := c.plan.Site
	if !in.HasSites() {
		return ""
	}
	sitesWithServer := func(hosts []*rig.Host) int {
		sites := map[*rig.Site]bool{}
		for _, h := range hosts {
			if priority, set := in.Priority()[h.Name]; h.HasServer && (!set || priority > 0 || h == primary) {
				sites[h.Site] = true
			}
		}
		return len(sites)
	}
	left := s.unaffected(hosts)
	usable := sitesWithServer(left)
	if s.peer != nil { // pgproxy can do without either end of the broken link
		usable = min(usable, sitesWithServer(except(hosts, s.peer)))
	}
	switch {
	case 2*len(left) <= len(hosts):
		return waitMajority
	case usable == 0:
		return waitExcluded
	case usable == 1 && in[site.Synchronous] == "strict":
		return waitStrict
	}
	return ""
}

// outageLimit returns the time limit of rule 12 for a round.
func (c *Chaos) outageLimit(all []injection) time.Duration {
	loss := slices.Contains(wholeSite, all[0].name) || all[0].name == "host-lost" || all[0].name == "server-killed"
	if c.plan.Site.HasSites() && c.key.host == nil && len(all) == 1 && loss {
		if all[0].name == "server-killed" { // a crash does not wait for the tolerance
			return writesReturnWithSites
		}
		return writesReturnWithSites + c.tolerance
	}
	return writesReturn + c.slowerBy()
}

// returnPrimary remedies the problem site_majority. Of two sites, the first one has the majority.
func (o *operator) returnPrimary(ctx context.Context) error {
	home := o.Sites[0].Hosts[0]
	return o.run(ctx, home, "promote", "--yes", home.Name)
}
