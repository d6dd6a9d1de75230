package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// HasSites reports whether the cluster uses sites. It does from when every voter has had a site in its file, until
// none has one.
func (s *State) HasSites() bool { return len(s.Sites) > 0 }

// SiteNames returns the sorted names of the sites, including one that has only a witness.
func (s *State) SiteNames() []string { return slices.Compact(slices.Sorted(maps.Values(s.Sites))) }

// MemberSite returns the site of a member, or "" if it has none.
func (s *State) MemberSite(member string) string { return s.Sites[member] }

// BackendSite returns the site of the member on a backend's host. Without an agent, that is the member with the
// backend's name. It returns "" if the backend has no site.
func (s *State) BackendSite(backend string) string {
	if b := s.Backend(backend); b != nil {
		return s.Sites[cmp.Or(b.Agent, b.Name)]
	}
	return ""
}

// PrimarySite returns the site of the primary, or of the former primary while there is none.
func (s *State) PrimarySite() string { return s.BackendSite(s.LastPrimary()) }

// SameSite reports whether two backends are known to be at the same site. It is false in a cluster without sites.
func (s *State) SameSite(a, b string) bool {
	site := s.BackendSite(a)
	return site != "" && site == s.BackendSite(b)
}

// OtherSite reports whether two backends are known to be at different sites. A backend without a site is neither at
// the same site as another backend nor at a different one.
func (s *State) OtherSite(a, b string) bool {
	x, y := s.BackendSite(a), s.BackendSite(b)
	return x != "" && y != "" && x != y
}

// SiteProtected reports whether every acknowledged commit is on a standby outside the primary's site, because
// pgproxy's choice of synchronous standbys is in effect and too few of them are at that site to confirm a commit.
func (s *State) SiteProtected() bool {
	g := s.Guarantee
	if g == nil || !g.Suspended.IsZero() {
		return false
	}
	// During a change of the standbys, Sync covers both the old and the new ones.
	near := slices.DeleteFunc(slices.Clone(s.Sync.Standbys), func(name string) bool { return s.OtherSite(name, s.LastPrimary()) })
	return len(near) < min(s.Sync.Num, len(s.Sync.Standbys))
}

// SiteUnprotected reports whether failover.synchronous_site is other, but commits do not wait for a standby at
// another site.
func (s *State) SiteUnprotected() bool {
	g := s.Guarantee
	return g != nil && g.Rule.OtherSite && !slices.ContainsFunc(g.Names(), func(name string) bool { return s.OtherSite(name, s.LastPrimary()) })
}

// setSites replaces the sites of the members.
func (e *edit) setSites(c Command) error {
	if o := e.Operation; o != nil {
		return fmt.Errorf("%s is under way", o.Kind.Indefinite())
	}
	for member, site := range c.Sites {
		if member == "" || site == "" {
			return errors.New("the command has an empty name")
		}
	}
	for _, member := range ChangedKeys(e.Sites, c.Sites) {
		e.addEvent(Event{Kind: EventSite, Backend: member, Detail: cmp.Or(c.Sites[member], "none")})
	}
	if e.Sites = maps.Clone(c.Sites); len(e.Sites) == 0 { // Decoding a snapshot yields nil.
		e.Sites = nil
	}
	return nil
}
