package simulation

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// siteSeeds is the bit of a seed that spreads the hosts over sites.
const siteSeeds = 1 << 58

// labelsIgnored is the deliberate bug for runs with sites: the members do not report their sites.
const labelsIgnored mutant = 220

const (
	siteDelay  = 20 * time.Millisecond // one way
	siteLossAt = 12 * time.Second      // time of the only fault, by which the cluster has settled
	// siteBound is the time within which writes must return after the only fault.
	siteBound = 10 * time.Second
)

// siteLoss is the only fault of a run. The outcome of such a run is known.
type siteLoss uint8

const (
	noSiteLoss    siteLoss = iota
	hostLost               // the primary's host is lost while its neighbor is behind; the neighbor must replace it
	neighborStuck          // the same, but the neighbor cannot fetch WAL; a remote standby must replace it
	siteLost               // one of three sites is switched off or isolated
	siteLosses
)

// drawSites changes the shape to one with sites, and returns the number of hosts. The witness is the last host.
func (s *sim) drawSites() int {
	h := &s.shape
	layouts := []struct {
		servers int
		sites   string
	}{{4, "east east west west north"}, {4, "east east west west east"}, {2, "east west north"}, {3, "east east west"}}
	layout := layouts[s.rng.IntN(len(layouts))]
	if h.rule != nil {
		h.rule.OtherSite = s.chance(0.8)
	}
	if h.sync = ""; s.chance(0.3) && !h.excludes {
		h.siteLoss = 1 + siteLoss(s.rng.IntN(int(siteLosses)-1))
		layout, s.healed = layouts[0], siteLossAt+2*siteBound
		h.loss, h.late, h.double, h.pauses, h.lagging, h.disk, h.belief = 0, 0, 0, 0, 0, 3*time.Millisecond, 100*time.Millisecond
		if h.rule != nil {
			h.rule.OtherSite, h.rule.Strict = true, h.rule.Strict && h.siteLoss != siteLost
		}
	}
	h.servers, h.sites = layout.servers, strings.Fields(layout.sites)
	return len(h.sites)
}

// siteOf returns the site of a host, or "" in a run without sites.
func (s *sim) siteOf(host int) string {
	if s.shape.sites == nil {
		return ""
	}
	return s.shape.sites[host]
}

// ownAddress returns the virtual IP in the member's file.
func (m *member) ownAddress() string {
	if site := m.sim.siteOf(m.host); site != "" && m.sim.mutant != labelsIgnored {
		return fmt.Sprintf("10.%d.0.1/24", 1+slices.Index(m.sim.shape.sites, site))
	}
	return virtualAddress
}

// siteFault switches a site off or isolates it, and schedules its return.
func (s *sim) siteFault(site string) {
	s.after(s.between(time.Second, 14*time.Second), s.loseSite(site))
}

// loseSite switches a site off or isolates it. It returns the function that undoes that.
func (s *sim) loseSite(site string) (restore func()) {
	off := s.chance(0.5)
	what := map[bool]string{true: "site off", false: "site isolated"}[off]
	s.truth.count[what]++
	set := func(lost bool) {
		s.trace("%s: %s: %t", site, what, lost)
		for host := range s.members {
			switch {
			case s.siteOf(host) != site:
			case !off:
				s.cutFromOtherSites(host, lost)
			case lost:
				s.cutPower(host)
			default:
				s.after(s.between(0, 2*time.Second), func() { s.powerOn(host) })
			}
		}
	}
	set(true)
	return func() { set(false) }
}

func (s *sim) cutFromOtherSites(host int, cut bool) {
	for other := range s.members {
		if s.siteOf(other) != s.siteOf(host) {
			s.cutLink(host, other, cut)
			s.cutLink(other, host, cut)
		}
	}
}

// loseOnce injects shape.siteLoss, and checks its outcome (L3).
func (s *sim) loseOnce() {
	old := s.server(s.latest().Primary)
	neighbor := s.servers[old.host^1]
	const behind = 500 * time.Millisecond
	if s.shape.siteLoss == siteLost {
		s.after(behind, func() { s.loseSite(s.siteOf(s.rng.IntN(len(s.members)))) })
	} else {
		s.cutLink(old.host, neighbor.host, true)
		s.after(behind, func() { s.cutPower(old.host) })
	}
	neighbor.cannotFetch = s.shape.siteLoss == neighborStuck
	s.after(s.healed-s.now, s.heal)
	s.after(behind+siteBound, func() {
		neighbor.cannotFetch = false
		now := s.server(s.latest().Primary)
		switch loss := s.shape.siteLoss; {
		case now == nil || s.now-s.truth.acknowledgedAt > time.Second:
			s.fail("L3: the last write was acknowledged at %v, want one within %v of the fault", s.truth.acknowledgedAt, siteBound)
		case loss == siteLost:
			s.truth.count["survived a site"]++
		case loss == hostLost && now != neighbor:
			s.fail("L3: %s has replaced %s, want its neighbor %s", now.name, old.name, neighbor.name)
		case now == neighbor:
			s.truth.count["stayed at the site"]++
		default:
			s.truth.count["left the site"]++
		}
	})
}

// assertChosen checks a committed choice of synchronous standbys, of which one must confirm a commit. The list must
// not mix near and remote standbys (L1), and may have near ones only if the rule is not strict (L2).
func (s *sim) assertChosen(next *cluster.State, c *cluster.Command) {
	if c.CatchUp != nil && c.CatchUp.Limited && next.SameSite(c.CatchUp.Backend, next.LastPrimary()) {
		s.truth.count["catch up at the site"]++
	}
	if c.Chosen == nil || !c.Chosen.Rule.OtherSite {
		return
	}
	primary := s.server(next.Primary)
	if c.Kind == cluster.KindAdvance {
		primary = s.server(c.Backend)
	}
	near := slices.DeleteFunc(slices.Clone(c.Chosen.Names), func(name string) bool { return s.siteOf(s.server(name).host) != s.siteOf(primary.host) })
	switch {
	case len(near) == 0:
	case len(near) < len(c.Chosen.Names):
		s.fail("L1: %v can confirm the commits of %s in place of a remote standby: %s", near, primary.name, c)
	case c.Chosen.Rule.Strict:
		s.fail("L2: strict commits of %s wait only for its own site: %s", primary.name, c)
	case c.Kind == cluster.KindGuarantee && !next.SiteUnprotected():
		s.fail("L2: the commits of %s wait only for its own site, and that is not reported: %s", primary.name, c)
	default:
		s.truth.count["site unprotected"]++
	}
}

// assertOffSite checks that an acknowledged write is on a server at another site, if the cluster state says so (L1).
func (s *sim) assertOffSite(id uint64, backend string) {
	if state := s.latest(); state.Primary != backend || !state.SiteProtected() {
		return
	}
	site := s.siteOf(s.server(backend).host)
	if !slices.ContainsFunc(s.servers, func(v *server) bool {
		return v != nil && s.siteOf(v.host) != site && slices.ContainsFunc(v.log, func(r record) bool { return r.id == id })
	}) {
		s.fail("L1: write %d on %s is acknowledged, and no other site has it", id, backend)
	}
}

// siteUnhealthyReason returns the reason why the commits have not returned to a remote standby, or "" if they have.
func (s *sim) siteUnhealthyReason() string {
	state := s.latest()
	if s.shape.rule == nil || !s.shape.rule.OtherSite || state.SiteProtected() {
		return ""
	}
	for _, b := range state.Backends {
		if b.Preference.MayBeSynchronous() && s.siteOf(s.server(b.Name).host) != s.siteOf(s.server(state.Primary).host) {
			return "commits do not wait for " + b.Name + " or another remote standby"
		}
	}
	return ""
}
