package diagnosis

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Cost is what the loss of a whole site would cost. Its values appear in JSON and in metrics.
type Cost string

// These are the costs, from the lowest to the highest.
const (
	CostNothing Cost = "nothing" // writes continue or return by themselves, with every acknowledged commit
	CostCommand Cost = "command" // writes stop until an operator acts, but no acknowledged commit is lost
	CostCommits Cost = "commits" // acknowledged commits may be lost
)

// Site describes a site and the result of its loss.
type Site struct {
	Name    string
	Members []string
	Loss    Cost
	Text    string // the cost and its reason, which unauthenticated readers may see
}

// Sites returns what the loss of each site would cost now. Members and servers that have already failed count as
// lost too. It returns nil if the cluster has no sites, if the member cannot know, or if pgproxy does not perform the
// failovers.
func Sites(s Snapshot) (all []Site) {
	if !s.knowsSites() {
		return nil
	}
	for _, name := range s.State.SiteNames() {
		site := Site{Name: name}
		for _, member := range slices.Sorted(maps.Keys(s.State.Sites)) {
			if s.State.MemberSite(member) == name {
				site.Members = append(site.Members, member)
			}
		}
		site.Loss, site.Text = s.lossOf(name)
		all = append(all, site)
	}
	return all
}

// knowsSites reports whether the primary's site and the voters are known.
func (s *Snapshot) knowsSites() bool {
	return s.State.HasSites() && s.Managed && !s.CutOff && s.State.UpPrimary() != nil && s.State.PrimarySite() != "" &&
		slices.ContainsFunc(s.Members, func(m Member) bool { return m.Votes })
}

// majority reports whether the members for which counts is true have a majority of the votes.
func (s *Snapshot) majority(counts func(Member) bool) bool {
	lead := 0
	for _, m := range s.Members {
		if m.Votes && counts(m) {
			lead++
		} else if m.Votes {
			lead--
		}
	}
	return lead > 0
}

// lossOf returns the cost of the loss of a site, and its description.
func (s *Snapshot) lossOf(site string) (Cost, string) {
	state := s.State
	var standbys []cluster.Backend // those that would remain
	for _, b := range state.Backends {
		if state.UpStandby(b.Name) != nil && !b.Rebuild && state.BackendSite(b.Name) != site {
			standbys = append(standbys, b)
		}
	}
	hasPrimary := site == state.PrimarySite()
	if hasPrimary && len(standbys) == 0 {
		return CostCommits, "commits, because no other site has a working standby"
	}
	action := s.actionAfterLoss(site, standbys)
	switch {
	case hasPrimary && !s.commitsSurvive(standbys):
		text := "the last commits"
		if action != "" || state.Guarantee != nil || state.Sync.Method != cluster.SyncNone { // A failover gives up no synchronous commit.
			text += " and a command"
		}
		text += ", because commits do not wait for a standby at another site"
		if g := state.Guarantee; g != nil && !g.Rule.OtherSite {
			text += "; with failover.synchronous_site: other they would"
		}
		return CostCommits, text
	case action != "":
		return CostCommand, "a command: " + action
	case hasPrimary:
		return CostNothing, "nothing: another site takes over"
	}
	return CostNothing, "nothing"
}

// commitsSurvive reports whether one of the remaining standbys has each acknowledged commit.
func (s *Snapshot) commitsSurvive(remaining []cluster.Backend) bool {
	sync := s.State.Sync
	lost := slices.DeleteFunc(slices.Clone(sync.Standbys), func(name string) bool { return hasBackend(remaining, name) })
	return s.State.Guarantee.AtStake(s.State.Primary) == "" && len(lost) < min(sync.Num, len(sync.Standbys))
}

func hasBackend(all []cluster.Backend, name string) bool {
	return slices.ContainsFunc(all, func(b cluster.Backend) bool { return b.Name == name })
}

// actionAfterLoss returns what an operator would have to do to bring writes back after the loss of a site, or "" if
// they return by themselves. standbys lists the remaining standbys.
func (s *Snapshot) actionAfterLoss(site string, standbys []cluster.Backend) string {
	state := s.State
	if !s.majority(func(m Member) bool { return !m.Lost && state.MemberSite(m.Name) != site }) {
		return "pgproxy takeover, because no majority would remain"
	}
	primaries := []string{state.Primary} // the servers that may be the primary afterward
	if site == state.PrimarySite() {
		primaries = nil
		for _, b := range standbys {
			ready := !s.Reports.Lacks(state, b.Name, cluster.CanLead, "")
			if b.Preference.Promotable() && ready && slices.ContainsFunc(s.Members, func(m Member) bool { return m.Name == b.Agent && !m.Lost }) {
				primaries = append(primaries, b.Name)
			}
		}
		switch {
		case state.FailoverOff:
			return "pgproxy failover on"
		case len(primaries) == 0:
			return "pgproxy promote, because no other site has a standby that is promoted automatically"
		}
	}
	if slices.ContainsFunc(primaries, func(primary string) bool { return s.commitsWouldWait(primary, standbys) }) {
		if state.Guarantee == nil {
			return "a change of synchronous_standby_names, because commits would wait"
		}
		return "pgproxy config set failover.synchronous=on, because strict would make commits wait"
	}
	return ""
}

// commitsWouldWait reports whether too few of the standbys could confirm the commits of a primary.
func (s *Snapshot) commitsWouldWait(primary string, standbys []cluster.Backend) bool {
	count := func(all []cluster.Backend, counts func(cluster.Backend) bool) int {
		return len(slices.DeleteFunc(slices.Clone(all), func(b cluster.Backend) bool { return b.Name == primary || !counts(b) }))
	}
	g, all := s.State.Guarantee, s.State.Backends
	if g == nil {
		// If the operator's list cannot be parsed, the server has rejected it too.
		list, _ := cluster.ParseSyncNames(s.Observations[s.State.Primary].SyncNames)
		return list.Num > count(standbys, func(b cluster.Backend) bool {
			return slices.ContainsFunc(list.Names, func(n string) bool { return n == "*" || strings.EqualFold(n, b.Name) })
		})
	}
	// strict uses an excluded standby, or one near the primary, only if the cluster has too few others.
	needed := g.Rule.Standbys
	tooFew := count(all, func(b cluster.Backend) bool { return b.Preference.MayBeSynchronous() }) < needed
	confirms := func(b cluster.Backend) bool { return tooFew || b.Preference.MayBeSynchronous() }
	remote := func(b cluster.Backend) bool {
		return g.Rule.OtherSite && s.State.OtherSite(b.Name, primary) && confirms(b)
	}
	return g.Rule.Strict && (count(standbys, confirms) < needed || count(standbys, remote) < min(needed, count(all, remote)))
}

// awaitsPrimary reports whether a is a virtual IP for replication that has no holder because the primary is at
// another site.
func (s *Snapshot) awaitsPrimary(a cluster.Address) bool {
	for member, r := range s.Reports {
		if l, site := r.Link(a.Address), s.State.MemberSite(member); l != nil && (!l.Replication || site == "" || site == s.State.PrimarySite()) {
			return false
		}
	}
	return a.Holder == "" && s.listed(a)
}

// siteUnprotected finds that only standbys at the primary's site confirm commits, although failover.synchronous_site
// is other. If no standby confirms them, the cluster state has a problem of its own.
func siteUnprotected(s *Snapshot) []Finding {
	if s.State.Primary == "" || !s.State.SiteUnprotected() || len(s.State.Guarantee.Standbys) == 0 {
		return nil
	}
	f := Finding{Kind: "site_unprotected", Backend: s.State.Primary}
	return []Finding{found(f, cmp.Or(s.State.PrimarySite(), "its site"))}
}

// siteMajority finds a site that has a majority by itself, but not the primary.
func siteMajority(s *Snapshot) []Finding {
	if !s.knowsSites() {
		return nil
	}
	for _, site := range s.State.SiteNames() {
		if home := s.State.PrimarySite(); site != home && s.majority(func(m Member) bool { return s.State.MemberSite(m.Name) == site }) {
			detail := fmt.Sprintf("%s has a majority of the members, so a broken link would stop the primary at %s", site, home)
			return []Finding{found(Finding{Kind: "site_majority"}, detail)}
		}
	}
	return nil
}

// siteMissing finds the members that run without a site while others have one, and those whose absence keeps the
// sites from beginning.
func siteMissing(s *Snapshot) (all []Finding) {
	members := s.reporting()
	if !slices.ContainsFunc(members, func(m string) bool { return s.Reports[m].Site != "" }) {
		return nil
	}
	for _, m := range members {
		if s.Reports[m].Site == "" {
			all = append(all, found(Finding{Kind: "site_missing", Member: m}, "it has no site, although other members have one"))
		}
	}
	for _, m := range s.Members {
		if m.Votes && !s.State.HasSites() && !slices.Contains(members, m.Name) {
			all = append(all, found(Finding{Kind: "site_missing", Member: m.Name}, "the sites have no effect until it reports its own"))
		}
	}
	return all
}

// sitesTooSmall finds a cluster with sites and two members. It cannot be refused, because every new cluster has two
// members for a while. Members that a takeover has left behind still count.
func sitesTooSmall(s *Snapshot) []Finding {
	if len(s.State.Sites) != 2 {
		return nil
	}
	return []Finding{found(Finding{Kind: "sites_too_small"}, "")}
}

// siteSpelling finds two sites whose names differ only in case.
func siteSpelling(s *Snapshot) []Finding {
	seen := make(map[string]string)
	for _, name := range s.State.SiteNames() {
		if other, ok := seen[strings.ToLower(name)]; ok {
			return []Finding{found(Finding{Kind: "site_spelling"}, other+" and "+name)}
		}
		seen[strings.ToLower(name)] = name
	}
	return nil
}

// addressFar finds the virtual IPs for writes that are outside the primary's site, although a member there lists them.
func addressFar(s *Snapshot) (all []Finding) {
	home, members := s.State.PrimarySite(), s.reporting()
	for _, a := range s.State.Addresses {
		near := slices.IndexFunc(members, func(m string) bool {
			l := s.Reports[m].Link(a.Address)
			return s.State.MemberSite(m) == home && l != nil && l.Reads == nil && !l.Replication
		})
		if home != "" && near >= 0 && a.Holder != "" && s.State.MemberSite(a.Holder) != home {
			all = append(all, found(Finding{Kind: "address_far", Member: a.Holder}, a.Address+" "+members[near]))
		}
	}
	return all
}
