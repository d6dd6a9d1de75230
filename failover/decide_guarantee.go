package failover

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	// leftWait is for how long a standby may be gone from its primary until commits do not wait for it any more.
	leftWait = time.Second
	// unreachedWait is for how long a majority may not reach it until then. Its primary takes a minute to notice that its host is
	// gone (wal_sender_timeout).
	unreachedWait = 3 * time.Second
	// connectWait is what standbys have to connect to a primary that was promoted or started again.
	connectWait = 3 * time.Second
)

// guaranteed has the primary's commits wait for standbys as failover.synchronous says. It is one entry to choose them and
// another when they are in force; until then the record of the old ones holds as well (S5).
func guaranteed(p *pass) {
	if p.state.Format < cluster.ThirdRelease || p.state.Operation.BarrierBegun() {
		return
	}
	rule, g, primary := p.rule(), p.state.Guarantee, p.state.Backend(p.state.Primary)
	if rule == nil {
		p.propose(cluster.Command{Kind: cluster.KindGuarantee, Reason: "failover.synchronous is off"})
		return
	}
	l := p.local(primary)
	if l == nil || l.Server != cluster.ServerPrimary || l.Timeline != p.state.Timeline || primary.Status != cluster.StatusUp ||
		p.in.State.Timeline != p.state.Timeline || g == nil && len(l.Followers) == 0 && p.in.Now.Sub(p.in.Since) < connectWait {
		return // it has the setting of before, or its standbys are not known yet
	}
	chosen := p.chosen(*rule, l)
	switch {
	case !chosen.Is(g) && g != nil && g.InForce && p.aboutToBeReplaced(primary):
	case !chosen.Is(g):
		reason := ""
		if len(chosen.Names) == 0 {
			reason = "no standby can confirm them"
		}
		p.propose(cluster.Command{Kind: cluster.KindGuarantee, Chosen: chosen, Reason: reason})
	case !g.InForce && len(g.Standbys) > 0 && l.Guaranteed == g.ID && len(p.confirmingImpostors()) == 0:
		p.propose(cluster.Command{Kind: cluster.KindInForce})
	}
}

// rule returns failover.synchronous; nil: it is off. A changed one counts when all members have it.
func (p *pass) rule() *cluster.SyncRule {
	switch {
	case !p.managed():
		return nil
	case p.allHaveFile():
		return p.in.Rule
	case p.state.Guarantee != nil:
		return &p.state.Guarantee.Rule
	}
	return nil
}

// chosen returns the standbys that the primary's commits are to wait for. Those of now stay as long as they are there.
func (p *pass) chosen(rule cluster.SyncRule, primary *cluster.Local) *cluster.Chosen {
	var now, spare []string
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		streams := slices.Contains(primary.Followers, b.Name)
		switch {
		case !p.mayConfirm(b), p.stalled(b), primary.RemoteApply && p.delayed(b):
		case p.state.Guarantee.By(b.Name) != nil && p.confirms(b, streams):
			now = append(now, b.Name)
		case streams && p.reached(b):
			spare = append(spare, b.Name)
		}
	}
	return p.choice(rule, p.state.Primary, append(now, spare...))
}

// stalled reports whether the primary's agent has seen a standby confirm nothing while WAL was waiting for it.
func (p *pass) stalled(b *cluster.Backend) bool {
	l := p.local(p.state.Backend(p.state.Primary))
	return l != nil && slices.Contains(l.Stalled, b.Name)
}

// delayed reports whether a standby has recovery_min_apply_delay. What its agent said last still holds if that is silent now.
func (p *pass) delayed(b *cluster.Backend) bool {
	l := p.in.Reports[b.Agent].Local
	return l != nil && l.Backend == b.Name && l.Delayed
}

// choice returns what commits of a server are to wait for where those standbys are there, the best first. Standbys
// that are delayed, or whose agent could not take part in a failover, come last.
func (p *pass) choice(rule cluster.SyncRule, primary string, there []string) *cluster.Chosen {
	last := func(b *cluster.Backend) bool { return p.delayed(b) || p.faultOf(b.Name) != "" }
	delayedLast := func(a, b *cluster.Backend) int { return prefer(last(a), last(b)) }
	slices.SortStableFunc(there, func(a, b string) int { return delayedLast(p.state.Backend(a), p.state.Backend(b)) })
	if rule.Method == cluster.SyncFirst && len(there) > rule.Standbys {
		there = there[:rule.Standbys]
	}
	if rule.Strict && len(there) < rule.Standbys { // commits wait until enough of them come
		for _, b := range slices.SortedStableFunc(slices.Values(p.byGuarantee()), delayedLast) {
			if len(there) < rule.Standbys && b.Name != primary && b.Agent != "" && !slices.Contains(there, b.Name) {
				there = append(there, b.Name)
			}
		}
	}
	order := func(name string) int {
		return slices.IndexFunc(p.state.Backends, func(b cluster.Backend) bool { return b.Name == name })
	}
	slices.SortFunc(there, func(a, b string) int { return order(a) - order(b) })
	return &cluster.Chosen{Rule: rule, Num: min(rule.Standbys, len(there)), Names: there}
}

// byGuarantee returns the backends, those first that commits wait for now.
func (p *pass) byGuarantee() []*cluster.Backend {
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

// mayConfirm reports whether a server could take over what it has confirmed.
func (p *pass) mayConfirm(b *cluster.Backend) bool {
	if l := p.in.Reports[b.Agent].Local; l != nil && l.Backend == b.Name && l.NoHotStandby {
		return false
	}
	return b.Agent != "" && b.Name != p.state.Primary && !b.Rebuild && b.Status != cluster.StatusDetached && b.Status != cluster.StatusRecovering
}

// reached reports whether a majority does not fail to reach a standby.
func (p *pass) reached(b *cluster.Backend) bool { return len(p.views[b.Name].failed) < p.majority() }

// confirms reports that a standby streams and is reached, or was lately. What a new leader or a restarted agent has not seen yet does
// not count against it.
func (p *pass) confirms(b *cluster.Backend, streams bool) bool {
	gone, unreached := p.in.Known.Gone[b.Name], p.in.Known.Unreached[b.Name]
	for _, at := range []time.Time{p.in.Known.Promoted, p.in.Known.Status[p.state.Primary]} {
		if !gone.IsZero() {
			gone = later(gone, at.Add(connectWait-leftWait))
		}
	}
	return (streams || gone.IsZero() || p.in.Now.Sub(gone) < leftWait) && (p.reached(b) || unreached.IsZero() || p.in.Now.Sub(unreached) < unreachedWait)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// chosenFor returns what the commits of a candidate are to wait for from the first one on; nil: its operator knows.
func (p *pass) chosenFor(candidate string) *cluster.Chosen {
	g := p.state.Guarantee
	if g == nil {
		return nil
	}
	var there []string
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		if l := p.local(b); b.Name != candidate && l != nil && l.Server == cluster.ServerStandby && p.mayConfirm(b) && p.reached(b) &&
			!(l.Delayed && l.RemoteApply) {
			there = append(there, b.Name)
		}
	}
	if o := p.state.Operation; o != nil && o.Kind == cluster.Switchover {
		if old := p.state.Backend(o.Old); p.local(old) != nil && p.mayConfirm(old) && !slices.Contains(there, o.Old) { // it follows in a moment
			there = append(there, o.Old)
		}
	}
	return p.choice(g.Rule, candidate, there)
}

// atStake says which commits a failover would lose that no standby has confirmed; "" none. The lost primary has them, and so has a
// standby that got all of its log before it was shut down.
func (p *pass) atStake(reported []candidate, old string) string {
	why := p.state.Guarantee.AtStake(old)
	if why == "" || slices.ContainsFunc(reported, func(c candidate) bool { return c.name == old }) || p.hasSuccessor(p.state.Backend(old)) {
		return ""
	}
	return why + "; start that server, or give up what it has by pgproxy promote NODE --accept-loss"
}

// accepted returns the standby that an operator has chosen to take over whatever it lacks; "" none.
func (p *pass) accepted() string {
	if p.state.Guarantee == nil {
		return ""
	}
	return p.state.Guarantee.Accepted
}
