package failover

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// recordObservedSync records which standbys have the acknowledged commits when the operator manages
// synchronous_standby_names (S5). It uses the standbys that the members observe and not the names in the
// setting, because operators often use one list for all servers and keep the names of removed servers.
//  1. A standby that can confirm commits is added as soon as one member observes that.
//  2. A standby is removed only when all members that reach the primary observe the same standbys, and each
//     of those members has seen that enough of these standbys have all earlier commits. If they all observe
//     asynchronous replication, that is recorded immediately.
//  3. For a new primary, no standby is recorded until the conditions of rule 2 are met. Until then, it is
//     unknown which standbys have the new primary's commits.
func recordObservedSync(p *pass) {
	steadyPrimary := p.state.Operation == nil && p.state.Primary != ""
	if !steadyPrimary || p.state.Guarantee != nil || len(p.confirmingImpostors()) > 0 {
		return
	}
	var views []cluster.SyncView
	for _, s := range p.memberProbes(p.state.Backend(p.state.Primary)) {
		seesPrimary := s.Ready && s.Role == cluster.RolePrimary && s.Timeline == p.state.Timeline
		if seesPrimary && s.Sync != nil {
			views = append(views, p.withKnownBackends(*s.Sync))
		}
	}
	if len(views) == 0 {
		return
	}
	// now is the record in the State, without any standby that has since been removed from the configuration.
	now, next := p.withKnownBackends(cluster.SyncView{Sync: p.state.Sync}).Sync, views[0].Sync
	agreed := !slices.ContainsFunc(views, func(v cluster.SyncView) bool { return !v.Sync.Equal(next) })
	complete := !slices.ContainsFunc(views, func(v cluster.SyncView) bool { return !v.Complete })
	asynchronous := next.Method == cluster.SyncNone || now.Method == cluster.SyncNone
	mayRemoveStandbys := complete || asynchronous
	switch {
	case agreed && mayRemoveStandbys:
	case now.Method != cluster.SyncNone && len(now.Standbys) == 0:
		return
	default:
		next = joinViews(now, views)
	}
	p.propose(cluster.Command{Kind: cluster.KindSync, Sync: next})
}

// withKnownBackends returns v without the standbys that are not backends in the State. There are such
// standbys when one member's configuration lists a new server before the others do. They may have confirmed
// commits, so Num, the number of remaining standbys that have each commit, is reduced accordingly, but not
// below 1.
func (p *pass) withKnownBackends(v cluster.SyncView) cluster.SyncView {
	known := slices.DeleteFunc(slices.Clone(v.Standbys), func(name string) bool { return p.state.Backend(name) == nil })
	if others := len(v.Standbys) - len(known); others > 0 {
		v.Standbys, v.Num, v.Listed, v.Complete = known, max(1, v.Num-others), len(known), false
	}
	return v
}

// joinViews merges the synchronous standbys in the State (now) with those that the members observe. The
// result is safe for a failover to rely on, whichever of them is correct.
func joinViews(now cluster.Sync, views []cluster.SyncView) cluster.Sync {
	next := now
	for _, v := range views {
		next = next.Join(v.Sync)
	}
	return next
}

// unreported returns the standbys that a failover must wait for, because they may have an acknowledged commit
// that none of the reported candidates has. It returns nil if the candidates are certain to have all
// acknowledged commits.
func (p *pass) unreported(reported []candidate, old string) []string {
	s := p.state.Sync
	has := func(name string) bool {
		return slices.ContainsFunc(reported, func(c candidate) bool { return c.name == name })
	}
	if s.Method == cluster.SyncNone || has(old) { // the old primary has every commit that it acknowledged
		return nil
	}
	if s.Num == 0 && !p.writtenOff(p.state.Backend(old), nil) && !p.standbyHasAllWAL(p.state.Backend(old)) {
		return []string{"a standby that is not in backends"}
	}
	may := s.Standbys
	// No synchronous standby has been recorded for this primary yet, so any other server may have confirmed
	// its commits.
	if len(may) == 0 {
		for i := range p.state.Backends {
			if b := &p.state.Backends[i]; b.Name != old {
				may = append(may, b.Name)
			}
		}
	}
	var missing []string
	for _, name := range may {
		b := p.state.Backend(name)
		if b == nil {
			// A standby that was removed from the configuration counts as missing if pgproxy chose it. If the
			// operator manages synchronous_standby_names, an unknown name may never have belonged to a server.
			if p.state.Guarantee != nil {
				missing = append(missing, name)
			}
			continue
		}
		if !has(name) && !p.coveredByCandidate(b, reported) && !p.writtenOff(b, p.state.Backend(old)) {
			missing = append(missing, name)
		}
	}
	if len(s.Standbys) > 0 && len(missing) < min(s.Num, len(may)) {
		return nil
	}
	return missing
}

// writtenOff reports whether an operator has given up the data of b by detaching it. A detach has that
// meaning if b's agent is unreachable, or if it happened after the old primary went down. A standby that was
// detached earlier for maintenance may have acknowledged commits, so a failover waits for it.
func (p *pass) writtenOff(b, old *cluster.Backend) bool {
	switch {
	case b.Status != cluster.StatusDetached:
		return false
	case p.agentReport(b) == nil:
		return true
	case old == nil:
		return false
	}
	primaryLost := old.Status == cluster.StatusDown || p.restored(old)
	detachedLater := p.in.Known.Status[b.Name].After(p.in.Known.Status[old.Name])
	return primaryLost && detachedLater
}

// coveredByCandidate reports whether a failover can proceed without b, which cannot be promoted itself. That
// is safe if one of the reported candidates has every commit that b may have confirmed. This can be shown in
// two cases:
//   - b is a running standby that was rewound or is being rebuilt, and it reports its WAL position after the
//     failover has begun.
//   - b stopped before it followed the lost primary, so it has confirmed no commit of that primary.
func (p *pass) coveredByCandidate(b *cluster.Backend, reported []candidate) bool {
	l, o := p.agentReport(b), p.state.Operation
	reportsOldData := l != nil && l.SystemID == p.state.SystemID && !l.Rebuilt
	if !reportsOldData || b.Status == cluster.StatusDetached {
		// The agent's report proves nothing here. In particular, a rebuilt server may have less WAL than its
		// old data had.
		return false
	}
	if o != nil && p.in.Now.Sub(p.in.Reports[b.Agent].At)+l.Age > p.timeInPhase() {
		// The agent last inspected b before the current phase began. b may have been started and confirmed
		// commits since then.
		return false
	}
	has := func(timeline uint32, end cluster.LSN) bool {
		return slices.ContainsFunc(reported, func(c candidate) bool { return c.timeline >= timeline && c.end >= end })
	}
	continues := p.state.Continues(l.Timeline, l.End, l.History)
	if l.Server == cluster.ServerStopped && l.Timeline < p.state.Timeline && len(p.state.History) > 0 {
		left := p.state.History[len(p.state.History)-1]
		neverFollowed := l.WasPrimary || !continues
		return neverFollowed && has(left.Timeline, left.End)
	}
	ineligibleStandby := l.Server == cluster.ServerStandby && !b.EligibleWith(l)
	switch {
	case !ineligibleStandby || !continues:
		return false
	case o == nil: // The failover may begin, and then compares the positions.
		return true
	}
	return l.DetachedFor(o) && has(l.Timeline, l.End)
}
