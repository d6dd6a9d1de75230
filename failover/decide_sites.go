package failover

import (
	"maps"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// recordSites copies the sites from the members' files into the State. The sites begin when every voter has one,
// and end when none has one. In between, a member without one keeps its recorded site, so that a single outdated
// file does no harm.
func recordSites(p *pass) {
	if p.state.Format < cluster.SixthRelease || p.state.Operation != nil {
		return
	}
	allVoters := func(labeled bool) bool {
		return !slices.ContainsFunc(p.in.Voters, func(v string) bool {
			r, ok := p.in.Reports[v]
			return !ok || (r.Site != "") != labeled
		})
	}
	sites := make(map[string]string)
	if allVoters(true) || p.state.HasSites() && !allVoters(false) {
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
	_, reported := p.in.Reports[member]
	return p.voter(member) || !p.state.Host(member).Removed && (reported || p.state.BackendOf(member) != nil || p.state.LeftBehind(member))
}
