package failover

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// syncChanged records on which standbys each acknowledged commit is (S5). What the members see counts, and not what
// synchronous_standby_names lists: people write one list for all servers, and keep names of servers that are gone.
//  1. Who may acknowledge a commit from now on is added at once, by the word of one member.
//  2. Who may not any more is left out when all members see it so, and each has seen enough of the others get
//     all that was acknowledged before.
//  3. For a new primary no standby is recorded until then: any that follows it may have what it acknowledged.
func syncChanged(p *pass) {
	if p.state.Operation != nil || p.state.Primary == "" || p.state.Guarantee != nil || len(p.confirmingImpostors()) > 0 {
		return
	}
	var views []cluster.SyncView
	for _, s := range p.memberProbes(p.state.Backend(p.state.Primary)) {
		if s.Ready && s.Role == cluster.RolePrimary && s.Timeline == p.state.Timeline && s.Sync != nil {
			views = append(views, p.ofBackends(*s.Sync))
		}
	}
	if len(views) == 0 {
		return
	}
	now, next := p.ofBackends(cluster.SyncView{Sync: p.state.Sync}).Sync, views[0].Sync // one may have been removed
	agreed := !slices.ContainsFunc(views, func(v cluster.SyncView) bool { return !v.Sync.Equal(next) })
	complete := !slices.ContainsFunc(views, func(v cluster.SyncView) bool { return !v.Complete })
	switch {
	case agreed && (next.Method == cluster.SyncNone || now.Method == cluster.SyncNone || complete):
	case now.Method != cluster.SyncNone && len(now.Standbys) == 0:
		return
	default:
		next = widened(now, views)
	}
	p.propose(cluster.Command{Kind: cluster.KindSync, Sync: next})
}

// ofBackends returns v without standbys that the State does not have: the file of one member may name a new server
// before the others do. They may have acknowledged, too.
func (p *pass) ofBackends(v cluster.SyncView) cluster.SyncView {
	known := slices.DeleteFunc(slices.Clone(v.Standbys), func(name string) bool { return p.state.Backend(name) == nil })
	if others := len(v.Standbys) - len(known); others > 0 {
		v.Standbys, v.Num, v.Listed, v.Complete = known, max(1, v.Num-others), len(known), false
	}
	return v
}

// widened returns what holds whichever of now and the views does.
func widened(now cluster.Sync, views []cluster.SyncView) cluster.Sync {
	next := now
	for _, v := range views {
		next = next.Join(v.Sync)
	}
	return next
}

// unreported returns the standbys that may have a commit that none of those that have reported has; none where
// that cannot be.
func (p *pass) unreported(reported []candidate, old string) []string {
	s := p.state.Sync
	has := func(name string) bool {
		return slices.ContainsFunc(reported, func(c candidate) bool { return c.name == name })
	}
	if s.Method == cluster.SyncNone || has(old) { // which has all that it acknowledged
		return nil
	}
	if s.Num == 0 && !p.givenUp(p.state.Backend(old), nil) && !p.hasSuccessor(p.state.Backend(old)) {
		return []string{"a standby that is not in backends"}
	}
	may := s.Standbys
	if len(may) == 0 { // of a new primary, which was the only one to have all that the former one had acknowledged
		for i := range p.state.Backends {
			if b := &p.state.Backends[i]; b.Name != old {
				may = append(may, b.Name)
			}
		}
	}
	var missing []string
	for _, name := range may {
		b := p.state.Backend(name)
		gone := b == nil && p.state.Guarantee != nil // from the files; without a Guarantee the name may never have been a server's
		if gone || b != nil && !has(name) && !p.surpassed(b, reported) && !p.givenUp(b, p.state.Backend(old)) {
			missing = append(missing, name)
		}
	}
	if len(s.Standbys) > 0 && len(missing) < min(s.Num, len(may)) {
		return nil
	}
	return missing
}

// givenUp reports that an operator has detached a standby that is lost, or has done so after the primary old was. One
// that works and was detached for maintenance may have what was acknowledged, and is waited for.
func (p *pass) givenUp(b, old *cluster.Backend) bool {
	if b.Status != cluster.StatusDetached {
		return false
	}
	known := p.in.Known.Status
	return p.local(b) == nil || old != nil && old.Status == cluster.StatusDown && known[b.Name].After(known[old.Name])
}

// surpassed reports that one of those that have reported has all that a server can have acknowledged that is no candidate itself:
//   - a standby that was rewound, or is being copied anew, and runs. It says how far it got when the failover has begun.
//   - one that ended before it followed the lost primary, which had all that was acknowledged until then.
func (p *pass) surpassed(b *cluster.Backend, reported []candidate) bool {
	l, o := p.local(b), p.state.Operation
	if l == nil || l.SystemID != p.state.SystemID || b.Status == cluster.StatusDetached || l.Rebuilt {
		return false // a new copy may have less than the server whose place it took
	}
	if o != nil && p.in.Now.Sub(p.in.Reports[b.Agent].At)+l.Age > p.inPhase() {
		return false // since it was looked at it may have been started, and have acknowledged
	}
	has := func(timeline uint32, end cluster.LSN) bool {
		return slices.ContainsFunc(reported, func(c candidate) bool { return c.timeline >= timeline && c.end >= end })
	}
	continues := p.state.Continues(l.Timeline, l.End, l.History)
	if l.Server == cluster.ServerStopped && l.Timeline < p.state.Timeline && len(p.state.History) > 0 {
		left := p.state.History[len(p.state.History)-1]
		return (l.WasPrimary || !continues) && has(left.Timeline, left.End)
	}
	return l.Server == cluster.ServerStandby && !eligible(b, l) && continues &&
		(o == nil || l.Operation == o.ID && l.Detached && has(l.Timeline, l.End))
}
