package failover

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// isReplicationAddress reports whether address is a virtual IP for replication clients, which connect
// directly to PostgreSQL.
func (p *pass) isReplicationAddress(address string) bool {
	for _, r := range p.in.Reports {
		if slices.ContainsFunc(r.Links, func(l cluster.Link) bool { return l.Address == address && l.Replication }) {
			return true
		}
	}
	return false
}

// holdReplicationAddress assigns a virtual IP for replication to the host of the primary, or unassigns it if
// that host cannot take it. Once that host has the virtual IP, it keeps it unless its member is stopping. The
// virtual IP does not move while there is no primary, so that the old primary of a switchover can send its
// remaining WAL.
func (p *pass) holdReplicationAddress(a cluster.Address) {
	b := p.state.Backend(p.state.Primary)
	if b == nil {
		return
	}
	if a.Holder == b.Agent && !p.in.Reports[b.Agent].Leaving {
		return
	}
	next, why := b.Agent, b.Name+" is the primary"
	if unfit := p.whyUnfit(next, a.Address); unfit != "" {
		next, why = "", unfit
	}
	if next != a.Holder {
		p.propose(cluster.Command{Kind: cluster.KindHold, Address: a.Address, Member: next, Reason: why})
	}
}
