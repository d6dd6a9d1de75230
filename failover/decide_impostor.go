package failover

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// impostorSeen ends the promise of synchronous replication when something other than a standby has confirmed commits in its
// name (S5). It runs before any decision on a failover, and the last report of the primary's agent counts however old it is.
func impostorSeen(p *pass) {
	for _, found := range p.confirmingImpostors() {
		g := p.state.Guarantee
		if g == nil { // the list is the operator's, so the names stay
			if s := p.state.Sync; s.Method != cluster.SyncNone && p.state.Operation == nil {
				s.Num = 0
				p.propose(cluster.Command{Kind: cluster.KindSync, Sync: s})
			}
			continue
		}
		// A connection that merely cannot be verified may be the real standby, which would follow each new name.
		b := p.state.Backend(found.Backend)
		unreal := found.Certain || b != nil && b.Status == cluster.StatusDown
		named := slices.ContainsFunc(g.AcceptedNames(found.Backend), func(name string) bool { return strings.EqualFold(name, found.Name) })
		c := cluster.Command{Kind: cluster.KindImpostor, Backend: found.Backend}
		if named && unreal && p.state.Operation == nil && (found.Certain || g.Suspended.IsZero()) {
			c.Token = p.newToken()
		}
		if c.Known(&p.state) && (c.Token != "" || g.Suspended.IsZero()) {
			p.propose(c)
		}
	}
}

// confirmingImpostors returns the impostors on the last primary whose commits no real standby has yet.
func (p *pass) confirmingImpostors() []cluster.Impostor {
	b := p.state.Backend(p.state.LastPrimary())
	if b == nil {
		return nil
	}
	l := p.in.Reports[b.Agent].Local
	if l == nil || l.Backend != b.Name {
		return nil
	}
	lost := p.views[b.Name].down || p.state.Operation != nil && p.state.Operation.Kind == cluster.Failover
	return slices.DeleteFunc(slices.Clone(l.Impostors), func(i cluster.Impostor) bool { return !i.Confirmed || i.Pending && !lost })
}

// standbysRenamed moves the standbys to unique application_names, as soon as all members can follow.
func standbysRenamed(p *pass) {
	g, l := p.state.Guarantee, p.local(p.state.Backend(p.state.Primary))
	if p.state.Format < cluster.FourthRelease || p.state.Operation != nil || g == nil || l == nil || l.Server != cluster.ServerPrimary {
		return
	}
	switch {
	case g.Token == "":
		p.propose(cluster.Command{Kind: cluster.KindRenameStandbys, Token: p.newToken()})
	case g.PlainNames && l.Renamed:
		p.propose(cluster.Command{Kind: cluster.KindRenameStandbys})
	}
}

// newToken returns a token that no other cluster has, not even a copy of this one. It is not a secret.
func (p *pass) newToken() string {
	return strconv.FormatInt(p.in.Now.UnixNano(), 36) + "." + strconv.FormatUint(p.state.Epoch, 36)
}
