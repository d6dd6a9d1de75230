package failover

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// lateWait is for how long the standby of the holder may be too late before the address for read-only sessions moves.
const lateWait = 30 * time.Second

// reader is a member that could hold an address for read-only sessions.
type reader struct {
	member  string
	server  *cluster.Backend
	reads   *cluster.Reads
	stalled bool // its standby gets no WAL or is not reached, so the address does not move there
}

// standby reports that the member's server is a standby in use.
func (r *reader) standby() bool { return r.server != nil && inUseAsStandby(*r.server) }

func inUseAsStandby(b cluster.Backend) bool {
	return b.Status == cluster.StatusUp && b.Role == cluster.RoleStandby
}

// readers returns the members that may hold an address for read-only sessions, the best one first: with a standby that is
// not late, a synchronous one before others; then one without a server, and that of the primary. It is empty for any other address.
func (p *pass) readers(address string) []reader {
	var all []reader
	for _, m := range p.members() {
		links := p.in.Reports[m].Links
		i := slices.IndexFunc(links, func(l cluster.Link) bool { return l.Address == address && l.Reads != nil })
		if i < 0 || p.unfit(m, address) != "" || p.missesPrimary(m) && p.state.Address(address).Holder != m {
			continue
		}
		r := reader{member: m, reads: links[i].Reads}
		if j := slices.IndexFunc(p.state.Backends, func(b cluster.Backend) bool { return b.Agent == m }); j >= 0 {
			r.server = &p.state.Backends[j]
			r.stalled = p.state.Address(address).Holder != m && (p.stalled(r.server) || !p.reached(r.server))
		}
		all = append(all, r)
	}
	slices.SortStableFunc(all, func(a, b reader) int { return cmp.Compare(p.readRank(&a), p.readRank(&b)) })
	return all
}

// readRank is less for those who should hold the address, and unfitReader for those who must not.
func (p *pass) readRank(r *reader) int {
	switch {
	case r.standby() && r.stalled:
		return unfitReader
	case r.standby() && r.reads.Late == 0 && slices.Contains(p.state.Sync.Standbys, r.server.Name):
		return 0
	case r.standby() && r.reads.Late == 0:
		return 1
	case r.server == nil && slices.ContainsFunc(p.state.Backends, inUseAsStandby): // its pgproxy has them run there
		return 2
	case !r.reads.StandbysOnly && (r.server == nil || r.server.Name == p.state.Primary):
		return 3
	}
	return unfitReader
}

const unfitReader = 4

// isReadAddress reports that an address is for read-only sessions.
func (p *pass) isReadAddress(address string) bool {
	for _, r := range p.in.Reports {
		if slices.ContainsFunc(r.Links, func(l cluster.Link) bool { return l.Address == address && l.Reads != nil }) {
			return true
		}
	}
	return false
}

// holdReadAddress gives an address for read-only sessions to the host of a standby. It stays there until that is lost, or
// has been late for lateWait while another one is not. While there is none the host of the primary has it, or nobody.
// If that standby is promoted, the address stays until the sessions that it had then have ended.
func (p *pass) holdReadAddress(a cluster.Address) {
	why := p.unfit(a.Holder, a.Address)
	all := p.readers(a.Address)
	i := slices.IndexFunc(all, func(r reader) bool { return r.member == a.Holder })
	var best *reader
	if len(all) > 0 && p.readRank(&all[0]) < unfitReader {
		best = &all[0]
	}
	switch {
	case i < 0 && why == "": // a new leader waits for its first report
		return
	case i < 0:
	case all[i].standby() && all[i].reads.Late == 0:
		return
	case all[i].reads.Promoted && all[i].server != nil && all[i].server.Name == p.state.Primary && (best != nil || !all[i].reads.StandbysOnly): // a move would end its sessions
		return
	case all[i].standby():
		// Where the others do not reach its standby any more, the host of the primary is better, too.
		if all[i].reads.Late < lateWait || best == nil || best.standby() && !best.reads.Near || !best.standby() && p.reached(all[i].server) {
			return
		}
		why = fmt.Sprintf("%s has been late for %v", all[i].server.Name, all[i].reads.Late.Truncate(time.Second))
	case best == nil && !all[i].reads.StandbysOnly: // until there is a primary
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
		next = best.member
	}
	if next != a.Holder {
		p.propose(cluster.Command{Kind: cluster.KindHold, Address: a.Address, Member: next, Reason: why})
	}
}
