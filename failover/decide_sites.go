package failover

import (
	"maps"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// siteWait is how long a standby at the old primary's site may fetch WAL from a standby at another site.
const siteWait = 2 * time.Second

// recordSites copies the sites from the members' files into the State. The sites begin when every voter has one,
// and end when none has one. In between, a member without one keeps its recorded site, so that a single outdated
// file does no harm.
func (p *pass) recordSites() {
	if p.state.Operation != nil {
		return
	}
	allVoters := func(labeled bool) bool {
		return !slices.ContainsFunc(p.in.Voters, func(v string) bool {
			r, ok := p.in.Reports[v]
			return !ok || (r.Site != "") != labeled
		})
	}
	sites := make(map[string]string)
	sitesBegin := allVoters(true)
	sitesContinue := p.state.HasSites() && !allVoters(false)
	if sitesBegin || sitesContinue {
		maps.Copy(sites, p.state.Sites)
		for member, r := range p.in.Reports {
			if r.Site != "" {
				sites[member] = r.Site
			}
		}
		maps.DeleteFunc(sites, func(member, _ string) bool { return !p.belongs(member) })
	}
	if !maps.Equal(sites, p.state.Sites) {
		p.propose(cluster.Command{Kind: cluster.KindSites, Sites: sites})
	}
}

// belongs reports whether a member is part of the cluster, or may return to it after a takeover.
func (p *pass) belongs(member string) bool {
	switch {
	case p.voter(member):
		return true
	case p.state.Host(member).Removed:
		return false
	}
	_, reported := p.in.Reports[member]
	return reported || p.state.BackendOf(member) != nil || p.state.LeftBehind(member)
}

// addressesOfSites returns the virtual IPs of all sites (L5). A site whose voters disagree or are unreachable keeps
// the recorded ones that its members hold or list.
func (p *pass) addressesOfSites() (all []string) {
	voters := make(map[string][]string)
	for _, v := range p.in.Voters {
		voters[p.state.MemberSite(v)] = append(voters[p.state.MemberSite(v)], v)
	}
	for _, site := range slices.Sorted(maps.Keys(voters)) {
		var now []string
		for _, a := range p.state.Addresses {
			if slices.ContainsFunc(voters[site], func(v string) bool { return a.Holder == v || p.in.Reports[v].Link(a.Address) != nil }) {
				now = append(now, a.Address)
			}
		}
		for _, address := range p.addressesOf(voters[site], now) {
			if !slices.Contains(all, address) { // sites on one subnet may share a virtual IP
				all = append(all, address)
			}
		}
	}
	return all
}

// nearPrimary returns those of the members that are at the primary's site, or all of them if none is (L5).
func (p *pass) nearPrimary(members []string) []string {
	near := slices.DeleteFunc(slices.Clone(members), func(m string) bool { return p.state.MemberSite(m) != p.state.PrimarySite() })
	if len(near) == 0 {
		return members
	}
	return near
}

// inSameCut reports whether next seems fitter than the holder of a only because the two notice the start or the end of a
// cut at different times (L6). A move would needlessly end the read-only sessions.
func (p *pass) inSameCut(a cluster.Address, next string) bool {
	if r := p.in.Reports[a.Holder]; r.TurnedAway && !r.Leaving && p.in.Reports[next].TurnedAway {
		return true
	}
	bothMissPrimary := p.missesPrimary(a.Holder) && p.missesPrimary(next)
	return p.state.HasSites() && bothMissPrimary && p.whyCannotHold(a.Holder, a.Address, 0) == ""
}

// remoteFirst returns those of the available standbys that may confirm the commits of primary if
// failover.synchronous_site is other (L1, L2). Standbys at the primary's own site only fill the places that remain, so
// that they cannot confirm a commit without a remote one.
func (p *pass) remoteFirst(rule cluster.SyncRule, primary string, available []string) []string {
	isNear := func(name string) bool { return !p.state.OtherSite(name, primary) }
	remote := p.fillForStrict(rule, slices.DeleteFunc(slices.Clone(available), isNear), isNear)
	if len(remote) == 0 {
		return available
	}
	for _, name := range available {
		if isNear(name) && len(remote) < rule.Standbys {
			remote = append(remote, name)
		}
	}
	return remote
}

// lacksRemote reports whether g has a standby at the primary's site in a place that strict replication would give to
// a remote one.
func (p *pass) lacksRemote(g *cluster.Guarantee) bool {
	unlisted := func(b cluster.Backend) bool { return g.By(b.Name) == nil && p.state.OtherSite(b.Name, p.state.Primary) }
	near := func(name string) bool { return !p.state.OtherSite(name, p.state.Primary) }
	return g.Rule.OtherSite && slices.ContainsFunc(g.Names(), near) && slices.ContainsFunc(p.state.Backends, unlisted)
}

// nearStandby returns the standby at the old primary's site that would be promoted instead of best if it had as much
// WAL, or nil if there is none (L3).
func nearStandby(best candidate, others []candidate) *candidate {
	others = slices.DeleteFunc(slices.Clone(others), func(c candidate) bool {
		c.timeline, c.end = best.timeline, best.end
		return best.near || !c.near || compareCandidates(c, best) < 0
	})
	if len(others) == 0 {
		return nil
	}
	return new(slices.MaxFunc(others, compareCandidates))
}
