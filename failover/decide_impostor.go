package failover

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// handleImpostors reacts to an impostor, which is a replication connection that has confirmed commits under
// the name of a standby. It records that those commits may be on no real standby, so that a failover does not
// rely on them (S5). It runs before any decision on a failover, and uses the last report of the primary's
// agent regardless of its age.
func handleImpostors(p *pass) {
	for _, found := range p.confirmingImpostors() {
		g := p.state.Guarantee
		// The operator manages synchronous_standby_names, so pgproxy cannot rename the standby. Record only
		// that no backend is certain to have the commits.
		if g == nil {
			if s := p.state.Sync; s.Method != cluster.SyncNone && p.state.Operation == nil {
				s.Num = 0
				p.propose(cluster.Command{Kind: cluster.KindSync, Sync: s})
			}
			continue
		}
		// Give the standby a new application_name only if the connection is certainly not its own. An
		// unverified connection may be the real standby, which would adopt each new name.
		b := p.state.Backend(found.Backend)
		standbyDown := b != nil && b.Status == cluster.StatusDown
		unrecorded := g.Suspended.IsZero()
		newlySuspected := standbyDown && unrecorded
		foreign := found.Certain || newlySuspected
		named := slices.ContainsFunc(g.AcceptedNames(found.Backend), func(name string) bool { return strings.EqualFold(name, found.Name) })
		c := cluster.Command{Kind: cluster.KindImpostor, Backend: found.Backend}
		if named && foreign && p.state.Operation == nil {
			c.Token = p.newToken()
		}
		if c.Token != "" || unrecorded {
			p.propose(c)
		}
	}
}

// confirmingImpostors returns the replication connections that have posed as a standby of the current or last
// primary, and have confirmed commits that no real standby has yet.
func (p *pass) confirmingImpostors() []cluster.Impostor {
	b := p.state.Backend(p.state.LastPrimary())
	if b == nil {
		return nil
	}
	l := p.in.Reports[b.Agent].Local
	if l == nil || l.Backend != b.Name {
		return nil
	}
	lost := p.views[b.Name].down || p.state.Operation.Is(cluster.Failover)
	return slices.DeleteFunc(slices.Clone(l.Impostors), func(i cluster.Impostor) bool {
		// The primary can be lost before its agent has finished verifying a connection. The standby's own
		// reports then complete the verification.
		verified := i.Awaited != 0 && p.in.Known.Streamed[i.Backend] >= i.Awaited
		unverifiable := lost && !verified
		excused := i.Pending && !unverifiable
		return !i.Confirmed || excused
	})
}

// renameStandbys gives the standbys unique application_names as soon as all members support that. Another
// replication client then cannot confirm commits under a standby's name by accident.
func renameStandbys(p *pass) {
	g, l := p.state.Guarantee, p.agentReport(p.state.Backend(p.state.Primary))
	agentSetsNames := g != nil && l.ServerIs(cluster.ServerPrimary)
	if p.state.Operation != nil || !agentSetsNames {
		return
	}
	switch {
	case g.Token == "":
		p.propose(cluster.Command{Kind: cluster.KindRenameStandbys, Token: p.newToken()})
	case g.PlainNames && l.Renamed:
		p.propose(cluster.Command{Kind: cluster.KindRenameStandbys})
	}
}

// newToken returns a string from which the standbys' unique application_names are derived. No other cluster
// has the same token, not even a copy of this one. It is not a secret.
func (p *pass) newToken() string {
	return strconv.FormatInt(p.in.Now.UnixNano(), 36) + "." + strconv.FormatUint(p.state.Epoch, 36)
}
