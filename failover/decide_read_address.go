package failover

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// laggingWait is how long a virtual IP for reads stays on a host whose standby exceeds balance.max_lag. After
// that time it may move to another host.
const laggingWait = 30 * time.Second

// readHolder is a member that could hold a virtual IP for reads.
type readHolder struct {
	member string
	server *cluster.Backend
	reads  *cluster.Reads
	// stalled is true if the member's standby confirms no WAL or is unreachable, so that the virtual IP must
	// not move there. It is always false for the current holder.
	stalled bool
}

// standby reports whether the server on the member's host is a standby that is up.
func (r *readHolder) standby() bool { return r.server != nil && r.server.InUseAsStandby() }

// readHolders returns the members that may hold the given virtual IP for reads, best first. The result is
// empty if the virtual IP is not for reads.
func (p *pass) readHolders(address string) []readHolder {
	var all []readHolder
	for _, m := range p.members() {
		links := p.in.Reports[m].Links
		i := slices.IndexFunc(links, func(l cluster.Link) bool { return l.Address == address && l.Reads != nil })
		if i < 0 || p.whyUnfit(m, address) != "" {
			continue
		}
		newHolder := p.state.Address(address).Holder != m
		if newHolder && p.missesPrimary(m) {
			continue
		}
		r := readHolder{member: m, reads: links[i].Reads}
		if j := slices.IndexFunc(p.state.Backends, func(b cluster.Backend) bool { return b.Agent == m }); j >= 0 {
			r.server = &p.state.Backends[j]
			responsive := !p.stalled(r.server) && p.reached(r.server)
			r.stalled = newHolder && !responsive
		}
		all = append(all, r)
	}
	slices.SortStableFunc(all, func(a, b readHolder) int {
		return cmp.Or(cmp.Compare(p.readPriority(&b), p.readPriority(&a)), cmp.Compare(p.readRank(&a), p.readRank(&b)))
	})
	return all
}

// readPriority returns the failover_priority of the member's standby, or -1 if it has no standby that can serve
// reads.
func (p *pass) readPriority(r *readHolder) int {
	if !r.standby() || p.readRank(r) == unfitReader {
		return -1
	}
	return r.server.Preference.Priority()
}

// readRank ranks a member as the holder of a virtual IP for reads. Lower is better. The order is a host with
// a synchronous standby, a host with another standby, a host without a server, and the host of the primary.
// It returns unfitReader if the member must not hold the virtual IP, for example because its standby lags.
func (p *pass) readRank(r *readHolder) int {
	canUsePrimary := r.server == nil || p.hostsPrimary(r)
	switch {
	case r.standby() && r.stalled:
		return unfitReader
	case r.standby() && r.reads.Late == 0 && slices.Contains(p.state.Sync.Standbys, r.server.Name):
		return 0
	case r.standby() && r.reads.Late == 0:
		return 1
	case r.server == nil && slices.ContainsFunc(p.state.Backends, func(b cluster.Backend) bool { return b.InUseAsStandby() }):
		// This member has no local server, but can forward the sessions to a standby on another host.
		return 2
	case canUsePrimary && !r.reads.StandbysOnly:
		return 3
	}
	return unfitReader
}

const unfitReader = 4

// hostsPrimary reports whether the server on the member's host is the primary.
func (p *pass) hostsPrimary(r *readHolder) bool {
	return r.server != nil && r.server.Name == p.state.Primary
}

// isReadAddress reports whether address is a virtual IP for reads.
func (p *pass) isReadAddress(address string) bool {
	for _, r := range p.in.Reports {
		if slices.ContainsFunc(r.Links, func(l cluster.Link) bool { return l.Address == address && l.Reads != nil }) {
			return true
		}
	}
	return false
}

// holdReadAddress assigns a virtual IP for reads to the host of a standby. The virtual IP stays there until
// the holder becomes unfit, the standby is lost, a standby with a higher failover_priority has settled, or the
// standby has lagged for laggingWait and there is a better host.
//
// If there is no standby, the virtual IP goes to the host of the primary or stays unassigned. If
// the holder's standby is promoted, the virtual IP normally stays until the sessions from before the
// promotion have ended.
func (p *pass) holdReadAddress(a cluster.Address) {
	why := p.whyUnfit(a.Holder, a.Address)
	all := p.readHolders(a.Address)
	i := slices.IndexFunc(all, func(r readHolder) bool { return r.member == a.Holder })
	var best *readHolder
	if len(all) > 0 && p.readRank(&all[0]) < unfitReader {
		best = &all[0]
	}
	switch {
	case i < 0 && why == "":
		// The leader is new and has no report from the holder yet, so leave the virtual IP where it is.
		return
	case i < 0:
	case all[i].server != nil && p.restarting(all[i].server.Name):
		// The holder's sessions use another server or wait during the restart. Moving the virtual IP would end
		// them.
		return
	case all[i].standby() && all[i].reads.Late == 0:
		if p.readPriority(best) <= p.readPriority(&all[i]) || !p.settledReader(best, a.Since) {
			return
		}
		why = best.server.Name + " has a higher failover_priority"
	case p.keepsAfterPromotion(&all[i], best):
		// The holder's standby has been promoted but still has sessions from before. Moving the virtual IP
		// would end them.
		return
	case all[i].standby():
		if all[i].reads.Late < laggingWait || !p.betterThanLagging(best, &all[i]) {
			return
		}
		why = fmt.Sprintf("%s has exceeded balance.max_lag for %v", all[i].server.Name, all[i].reads.Late.Truncate(time.Second))
	case best == nil && !all[i].reads.StandbysOnly:
		// No host has a standby or the primary, so keep the current holder until there is a primary.
		return
	case best != nil && p.readRank(best) == p.readRank(&all[i]):
		return
	case best != nil && best.standby():
		why = best.server.Name + " is a standby"
	default:
		why = "there is no standby"
	}
	next := ""
	if best != nil {
		next = p.readSuccessor(a.Address, all)
	}
	if next != a.Holder {
		p.propose(cluster.Command{Kind: cluster.KindHold, Address: a.Address, Member: next, Reason: why})
	}
}

// settledReader reports whether a virtual IP for reads that last moved at the given time may move to r only because of
// its failover_priority.
func (p *pass) settledReader(r *readHolder, moved time.Time) bool {
	return r.reads.Near && p.settled(r.server, moved) && p.in.Reports[r.member].Up >= preferredWait
}

// keepsAfterPromotion reports whether a holder whose standby was promoted keeps the virtual IP for its earlier sessions.
// best may be nil.
func (p *pass) keepsAfterPromotion(holder, best *readHolder) bool {
	mustUnassign := best == nil && holder.reads.StandbysOnly
	return holder.reads.Promoted && p.hostsPrimary(holder) && !mustUnassign
}

// betterThanLagging reports whether best has a standby that is well within balance.max_lag. If a majority cannot reach the
// holder's lagging standby, even a host without a standby is better. best may be nil.
func (p *pass) betterThanLagging(best, holder *readHolder) bool {
	switch {
	case best == nil:
		return false
	case best.standby():
		return best.reads.Near
	}
	return !p.reached(holder.server)
}
