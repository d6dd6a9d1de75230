package failover

import (
	"cmp"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// manageSyncStandbys chooses the primary's synchronous standbys according to failover.synchronous. One
// command records the choice, and a second command records that it is in effect. In between, a failover must
// also consider the previous standbys (S5).
func manageSyncStandbys(p *pass) {
	if p.state.Operation.BarrierBegun() {
		return
	}
	rule, g, primary := p.syncRule(), p.state.Guarantee, p.state.Backend(p.state.Primary)
	if rule == nil {
		p.propose(cluster.Command{Kind: cluster.KindGuarantee, Reason: "failover.synchronous is off"})
		return
	}
	if rule.OtherSite && !p.state.HasSites() { // not every voter has a site yet, and the State may be unable to store the setting
		rule = new(*rule)
		rule.OtherSite = false
	}
	l := p.agentReport(primary)
	works := l.IsPrimaryOn(p.state.Timeline) && primary.Status == cluster.StatusUp
	justAdopted := p.in.State.Timeline != p.state.Timeline
	if !works || justAdopted || l.SendersUnknown {
		return // The primary keeps its previous setting.
	}
	// Only a working primary can be given back to asynchronous replication. A failover must keep its proof.
	if why := p.whyNotAuto(*rule, l); why != nil {
		p.propose(cluster.Command{Kind: cluster.KindGuarantee, Cause: why})
		return
	}
	standbysMayConnect := len(l.Followers) == 0 && p.in.Now.Sub(p.in.Since) < p.in.timers().StandbyConnect()
	chosen := p.chooseSyncStandbys(*rule, l)
	if g == nil && (standbysMayConnect || !mayBegin(chosen, l)) {
		return
	}
	replacesEnforced := !chosen.Is(g) && g.Enforced()
	allStalled := len(l.Stalled) > 0 && len(l.Followers) == 0
	switch {
	case replacesEnforced && p.aboutToBeReplaced(primary) && !onlyStandbyStalls(chosen, l):
	case replacesEnforced && allStalled && p.settling(primary.Agent):
		// All standbys seem stalled after a silence of the primary's own host, until TCP retransmits.
	case !chosen.Is(g):
		c := cluster.Command{Kind: cluster.KindGuarantee, Chosen: chosen}
		if len(chosen.Names) == 0 {
			c.Reason = "no standby is available to confirm commits"
		} else if rule.OtherSite && !slices.ContainsFunc(chosen.Names, func(name string) bool { return p.state.OtherSite(name, primary.Name) }) {
			c.Cause = &cause.Cause{Code: cause.NoRemoteStandby}
		}
		if g == nil && l.OwnSyncNames && c.Cause == nil {
			c.Reason, c.Cause = "", &cause.Cause{Code: cause.ReplacesOwnSyncNames}
		}
		p.propose(c)
	case !g.InForce && p.provenInEffect(g, l):
		p.propose(cluster.Command{Kind: cluster.KindInForce})
	}
}

// disconnected reports whether the standby b does not stream from the running primary, as far as its agent has last seen.
func (p *pass) disconnected(b *cluster.Backend) bool {
	switch l := p.agentReport(p.state.Backend(p.state.Primary)); {
	case !l.ServerIs(cluster.ServerPrimary) || slices.Contains(l.Followers, b.Name):
		return false
	case l.SendersUnknown:
		return !p.in.Known.Gone[b.Name].IsZero()
	}
	return true
}

// whyNotAuto returns the reason why failover.synchronous is auto and acts as off, or nil.
func (p *pass) whyNotAuto(rule cluster.SyncRule, primary *cluster.Local) *cause.Cause {
	switch {
	case !rule.Auto:
	case primary.OwnSyncNames:
		return &cause.Cause{Code: cause.OwnSyncNames}
	case !p.state.AutoSyncApplies():
		return &cause.Cause{Code: cause.AutoSyncUnused}
	}
	return nil
}

// mayBegin reports whether pgproxy may take over synchronous_standby_names with its first choice. It never displaces a
// receiver such as Barman's. With auto, the first commits must not have to wait for a backlog of WAL.
func mayBegin(chosen *cluster.Chosen, primary *cluster.Local) bool {
	return len(primary.SyncReceivers) == 0 && (!chosen.Rule.Auto || enoughCaughtUp(chosen, primary))
}

// onlyStandbyStalls reports whether the chosen standbys confirm the WAL that another standby does not. The fault is then
// that standby's, and the new choice proves as much as the old one if the primary fails too.
func onlyStandbyStalls(chosen *cluster.Chosen, primary *cluster.Local) bool {
	return len(primary.Stalled) > 0 && enoughCaughtUp(chosen, primary)
}

// enoughCaughtUp reports whether the chosen standbys could confirm a commit at once.
func enoughCaughtUp(chosen *cluster.Chosen, primary *cluster.Local) bool {
	caughtUp := slices.DeleteFunc(slices.Clone(chosen.Names), func(name string) bool { return !slices.Contains(primary.CaughtUp, name) })
	return len(caughtUp) >= max(1, chosen.Num)
}

// provenInEffect reports whether the primary's agent has verified that commits wait for the standbys of g, and no impostor
// has confirmed any.
func (p *pass) provenInEffect(g *cluster.Guarantee, primary *cluster.Local) bool {
	return len(g.Standbys) > 0 && primary.Guaranteed == g.ID && len(p.confirmingImpostors()) == 0
}

// syncRule returns the failover.synchronous settings in effect, or nil if the feature is off. A change takes
// effect when all reachable members have it. That includes a change of failover.mode: if the leader's mode alone
// ended the guarantee, the other agents would make commits asynchronous, or stream under names that the primary
// does not wait for.
func (p *pass) syncRule() *cluster.SyncRule {
	switch {
	case p.managed() && p.configsAgree():
		return p.in.Rule
	case p.state.Guarantee != nil && p.anyMemberManages():
		return &p.state.Guarantee.Rule
	}
	return nil
}

// anyMemberManages reports whether the leader manages the servers, or another voter may.
func (p *pass) anyMemberManages() bool {
	if p.managed() {
		return true
	}
	return p.state.HasAgents() && p.memberMayManage()
}

// chooseSyncStandbys returns the standbys that the primary's commits should wait for. It prefers the current
// synchronous standbys as long as they are available, unless a settled standby has a higher failover_priority.
func (p *pass) chooseSyncStandbys(rule cluster.SyncRule, primary *cluster.Local) *cluster.Chosen {
	var now, settled, spare []string
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		streams := slices.Contains(primary.Followers, b.Name)
		switch {
		case !p.mayConfirm(b), p.state.Restarting(b.Name), p.stalled(b):
		case primary.RemoteApply && p.delayed(b): // Each commit would wait for the delay.
		case p.state.Guarantee.By(b.Name) != nil && p.staysSynchronous(b, streams):
			now = append(now, b.Name)
		case rule.OtherSite && p.state.OtherSite(b.Name, p.state.Primary) && p.mayHaveDiverged(b):
			// A diverged server can seem to stream until it is rewound, and must not displace a working near standby.
		case streams && p.reached(b):
			spare = append(spare, b.Name)
			if p.state.Guarantee.Enforced() && p.settled(b, b.Listed) {
				settled = append(settled, b.Name)
			}
		}
	}
	// Only a standby that would displace a current one is moved ahead of the other spares.
	settled = slices.DeleteFunc(settled, func(s string) bool {
		return !slices.ContainsFunc(now, func(n string) bool { return p.priority(s) > p.priority(n) })
	})
	spare = slices.DeleteFunc(spare, func(s string) bool { return slices.Contains(settled, s) })
	available := append(p.byPriority(append(now, settled...)), p.byPriority(spare)...)
	if rule.OtherSite { // before the next step, which must not give up a remote standby for a near one
		available = p.remoteFirst(rule, p.state.Primary, available)
	}
	// A failover would have to wait for a synchronous standby without a member, so use one only if it is needed.
	for i := len(available) - 1; i >= 0 && len(available) > rule.Standbys; i-- {
		if p.withoutMember(p.state.Backend(available[i])) {
			available = slices.Delete(available, i, i+1)
		}
	}
	return p.selectStandbys(rule, p.state.Primary, available)
}

// mayHaveDiverged reports whether a standby is not up yet, or its agent shows that it could not be promoted.
func (p *pass) mayHaveDiverged(b *cluster.Backend) bool {
	if b.Status != cluster.StatusUp {
		return true
	}
	return p.agentReport(b) != nil && !p.mayBecomePrimary(b)
}

// withoutMember reports whether the member on a standby's host does not report. The member of a synchronous standby
// has Timers.SynchronousMemberGone to return.
func (p *pass) withoutMember(b *cluster.Backend) bool {
	mayReturn := p.state.Guarantee.By(b.Name) != nil && p.in.Now.Sub(p.lastReport(b.Agent)) < p.in.timers().SynchronousMemberGone()
	return p.agentReport(b) == nil && !mayReturn
}

func (p *pass) priority(backend string) int { return p.state.Backend(backend).Preference.Priority() }

// byPriority sorts backends by descending failover_priority, and keeps the order of equal ones.
func (p *pass) byPriority(backends []string) []string {
	slices.SortStableFunc(backends, func(a, b string) int { return p.priority(b) - p.priority(a) })
	return backends
}

// stalled reports whether the primary's agent has seen a standby confirm nothing while WAL was waiting for it.
func (p *pass) stalled(b *cluster.Backend) bool {
	l := p.agentReport(p.state.Backend(p.state.Primary))
	return l != nil && slices.Contains(l.Stalled, b.Name)
}

// delayed reports whether a standby has recovery_min_apply_delay set, according to its agent's last report of
// any age.
func (p *pass) delayed(b *cluster.Backend) bool {
	l := p.in.Reports[b.Agent].Local
	return l.Describes(b) && l.Delayed
}

// selectStandbys selects the synchronous standbys of a primary from the available standbys, which are given
// in order of preference. A standby comes last if it has recovery_min_apply_delay set, or if its agent could
// not take part in a failover. Otherwise auto prefers the primary's site.
func (p *pass) selectStandbys(rule cluster.SyncRule, primary string, available []string) *cluster.Chosen {
	far := func(name string) bool { return rule.Auto && !p.state.SameSite(name, primary) }
	slices.SortStableFunc(available, func(a, b string) int {
		return cmp.Or(p.delayedLast(p.state.Backend(a), p.state.Backend(b)), prefer(far(a), far(b)))
	})
	if rule.OtherSite {
		available = p.remoteFirst(rule, primary, available)
	}
	switch {
	case rule.Method == cluster.SyncFirst:
		available = available[:min(len(available), rule.Standbys)]
	case rule.Auto: // One spare hides a bad standby. A failover would have to wait for each further one.
		available = available[:min(len(available), rule.Standbys+1)]
	}
	available = p.fillForStrict(rule, available, func(name string) bool { return name == primary })
	order := func(name string) int {
		return slices.IndexFunc(p.state.Backends, func(b cluster.Backend) bool { return b.Name == name })
	}
	slices.SortFunc(available, func(a, b string) int { return order(a) - order(b) })
	return &cluster.Chosen{Rule: rule, Num: min(rule.Standbys, len(available)), Names: available}
}

// delayedLast orders a standby last if it is delayed, or if its agent could not take part in a failover.
func (p *pass) delayedLast(a, b *cluster.Backend) int {
	last := func(b *cluster.Backend) bool { return p.delayed(b) || p.memberError(b.Name) != "" }
	return prefer(last(a), last(b))
}

// fillForStrict adds unavailable standbys to names in strict mode, so that commits wait until enough of them return.
// It adds no backend for which skip is true.
func (p *pass) fillForStrict(rule cluster.SyncRule, names []string, skip func(string) bool) []string {
	if !rule.Strict || !p.state.StrictSuspended.IsZero() {
		return names
	}
	// An excluded standby is listed only if the cluster has no other, because an empty list would let commits
	// complete without any standby.
	excludedLast := func(a, b *cluster.Backend) int {
		return cmp.Or(prefer(b.Preference.MayBeSynchronous(), a.Preference.MayBeSynchronous()), p.delayedLast(a, b))
	}
	for _, b := range slices.SortedStableFunc(slices.Values(p.syncStandbysFirst()), excludedLast) {
		spare := !skip(b.Name) && b.Agent != "" && !slices.Contains(names, b.Name)
		if spare && len(names) < rule.Standbys {
			names = append(names, b.Name)
		}
	}
	return names
}

// syncStandbysFirst returns all backends, starting with the current synchronous standbys.
func (p *pass) syncStandbysFirst() []*cluster.Backend {
	var now, others []*cluster.Backend
	for i := range p.state.Backends {
		if b := &p.state.Backends[i]; p.state.Guarantee.By(b.Name) != nil {
			now = append(now, b)
		} else {
			others = append(others, b)
		}
	}
	return append(now, others...)
}

// mayConfirm reports whether b may be chosen as a synchronous standby. Only a server that a failover could
// promote qualifies, unless the operator has excluded it.
func (p *pass) mayConfirm(b *cluster.Backend) bool {
	if b.Agent == "" || b.Name == p.state.Primary {
		return false
	}
	if !b.Preference.MayBeSynchronous() || !b.Eligible() {
		return false
	}
	if l := p.in.Reports[b.Agent].Local; l.Describes(b) {
		return !l.NoHotStandby && !l.Replaying
	}
	return true
}

// reached reports whether a standby counts as reachable. It does unless a majority of the voters failed to
// reach it.
func (p *pass) reached(b *cluster.Backend) bool { return len(p.views[b.Name].failed) < p.majority() }

// staysSynchronous reports whether a synchronous standby should remain one, because it is streaming and
// reachable or was until very recently. Time that a new leader or a restarted agent has not observed does not
// count against the standby.
func (p *pass) staysSynchronous(b *cluster.Backend, streams bool) bool {
	timers := p.in.timers()
	gone, unreached := p.in.Known.Gone[b.Name], p.in.Known.Unreached[b.Name]
	for _, at := range []time.Time{p.in.Known.Promoted, p.in.Known.Status[p.state.Primary]} {
		if !gone.IsZero() {
			gone = later(gone, at.Add(timers.StandbyConnect()-timers.StandbyDisconnected()))
		}
	}
	disconnected := !streams && !gone.IsZero() && p.in.Now.Sub(gone) >= timers.StandbyDisconnected()
	unreachable := !p.reached(b) && !unreached.IsZero() && p.in.Now.Sub(unreached) >= timers.StandbyUnreached()
	return !disconnected && !unreachable
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// syncStandbysFor returns the synchronous standbys that the server named candidate should have from its first
// commit after its promotion. It returns nil if the operator manages synchronous_standby_names.
func (p *pass) syncStandbysFor(candidate string) *cluster.Chosen {
	g := p.state.Guarantee
	if g == nil {
		return nil
	}
	// A standby streams from the new primary only after it has replayed its own WAL, and commits must not wait for that.
	ready := cmp.Or(p.agentReport(p.state.Backend(candidate)), new(cluster.Local)).ReplayTime
	var available []string
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		l := p.agentReport(b)
		if b.Name == candidate || !l.ServerIs(cluster.ServerStandby) {
			continue
		}
		appliesLate := l.Delayed && l.RemoteApply
		connectsLate := l.ReplayTime >= ready+p.in.timers().StandbyConnect() && !l.ReplayJustSlowed()
		delaysCommits := appliesLate || connectsLate
		if p.mayConfirm(b) && p.reached(b) && !delaysCommits {
			available = append(available, b.Name)
		}
	}
	if o := p.state.Operation; o.Is(cluster.Switchover) {
		// In a switchover the old primary counts as available, because it will rejoin as a standby shortly.
		if old := p.state.Backend(o.Old); p.agentReport(old) != nil && p.mayConfirm(old) && !slices.Contains(available, o.Old) {
			available = append(available, o.Old)
		}
	}
	return p.selectStandbys(g.Rule, candidate, p.byPriority(available))
}

// commitsAtRisk describes the commits that may exist only on the old primary, or returns "" if there are
// none. It applies only if pgproxy manages the synchronous standbys. No commits are at risk if the old
// primary is itself a candidate, or if it was shut down cleanly and a standby has all of its WAL.
func (p *pass) commitsAtRisk(reported []candidate, old string) string {
	why := p.state.Guarantee.AtStake(old)
	if why == "" || slices.ContainsFunc(reported, func(c candidate) bool { return c.name == old }) || p.standbyHasAllWAL(p.state.Backend(old)) {
		return ""
	}
	return why
}

// withLossAdvice adds the operator's choices to risk, which describes commits that all candidates may lack.
func (p *pass) withLossAdvice(risk string, reported []candidate) *cause.Cause {
	return &cause.Cause{Code: cause.CommitsAtRisk, Quote: risk, Standby: slices.MaxFunc(reported, compareCandidates).name}
}

// acceptedStandby returns the standby that an operator has chosen with --accept-loss, or "" if there is
// none. For a primary on a DRBD disk, that choice is in State.Disk instead.
func (p *pass) acceptedStandby() string {
	if g := p.state.Guarantee; g != nil && g.Accepted != "" {
		return g.Accepted
	}
	return p.state.Successor
}

// admitAdoptedPrimary lets clients use a primary after pgproxy adopt, once its commits wait for a standby or no
// longer have to.
func admitAdoptedPrimary(p *pass) {
	if !p.state.StrictPending {
		return
	}
	if g := p.state.Guarantee; g.Strict() && len(p.selectStandbys(g.Rule, p.state.Primary, nil).Names) > 0 {
		if l := p.agentReport(p.state.UpPrimary()); l == nil || l.Waiting != g.ID {
			return
		}
	}
	p.propose(cluster.Command{Kind: cluster.KindResumeStrict})
}
