package failover

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

const (
	// optionalCatchUpWait is how long after the start of PhaseDetach a failover waits for WAL that holds no
	// synchronous commit.
	optionalCatchUpWait = 2 * time.Second
	// preferredWait is how long a standby must have been up, and a role must have stayed where it is, before
	// that role moves only because of failover_priority.
	preferredWait = 10 * time.Second
)

// promotable returns the candidates that a failover may promote. The priority does not apply to the old
// primary, the target of a switchover or the server of a takeover, because an operator has chosen them.
func (p *pass) promotable(reported []candidate, old string) []candidate {
	return slices.DeleteFunc(slices.Clone(reported), func(c candidate) bool {
		chosenByOperator := c.target || c.name == old || p.tookOverFrom(c.name, old)
		return !c.preference.Promotable() && !chosenByOperator
	})
}

// bestPromotable returns the best candidate that may be promoted, given that top has the most WAL.
func (p *pass) bestPromotable(reported []candidate, top candidate, old string) (*candidate, *cause.Cause) {
	allowed := p.promotable(reported, old)
	if len(allowed) == 0 {
		return nil, cause.Quote(fmt.Sprintf("%s has failover_priority 0; to promote it nevertheless, run pgproxy promote %s --accept-loss", top.name, top.name))
	}
	best := slices.MaxFunc(allowed, compareCandidates)
	if best.timeline != top.timeline || best.end != top.end {
		best.source, best.timeline, best.end = top.name, top.timeline, top.end
	}
	return &best, nil
}

// beginCatchUp has best fetch the WAL of best.source. It returns a standby to promote instead if that WAL is
// not needed and the failover has waited long enough.
func (p *pass) beginCatchUp(best *candidate, reported []candidate, old string) *candidate {
	var without *candidate
	if p.state.Sync.Method != cluster.SyncNone {
		without, _ = p.choose(p.promotable(reported, old), old)
	}
	if without != nil && p.timeInPhase() >= optionalCatchUpWait {
		return without
	}
	p.proposeCatchUp(&cluster.CatchUp{Backend: best.name, Source: best.source, Timeline: best.timeline, End: best.end, Optional: without != nil})
	return nil
}

func (p *pass) proposeCatchUp(c *cluster.CatchUp) {
	p.propose(cluster.Command{Kind: cluster.KindCatchUp, CatchUp: c, Cause: p.describeCatchUp(c)})
	p.wait("failover: %s", p.describeCatchUp(c))
}

// awaitedCatchUp returns the catch-up that the failover has to wait for, or nil if there is none. It ends a
// catch-up that has lost one of its two servers or is no longer wanted.
func (p *pass) awaitedCatchUp(o *cluster.Operation) *cluster.CatchUp {
	c := o.CatchUp
	if c == nil {
		return nil
	}
	b, source := p.state.Backend(c.Backend), p.state.Backend(c.Source)
	receives := p.mayBeCandidate(b)
	if l := p.agentReport(b); receives && l.DetachedFor(o) && c.ReachedBy(l.Timeline, l.End) {
		return nil
	}
	// The source needs no agent to send its WAL.
	sends := !p.views[source.Name].down && source.Status != cluster.StatusDetached && !source.Rebuild
	overdue, began := p.fetchOverdue()
	expired := c.Limited && began && overdue >= 0
	dispensable := c.Optional && p.timeInPhase() >= optionalCatchUpWait
	wanted := !expired && !dispensable && p.acceptedStandby() == ""
	mayReceive := receives || p.in.yetToReport(b.Agent)
	if mayReceive && sends && wanted {
		return c
	}
	p.propose(cluster.Command{Kind: cluster.KindCatchUp})
	return nil
}

func (p *pass) describeCatchUp(c *cluster.CatchUp) *cause.Cause {
	switch {
	case c.Near:
		return &cause.Cause{Code: cause.FetchingForSite, Standby: c.Backend, Backend: c.Source}
	case c.Sooner:
		return &cause.Cause{Code: cause.FetchingForReplay, Standby: c.Backend, Backend: c.Source}
	case c.Named:
		return &cause.Cause{Code: cause.FetchingAsTarget, Standby: c.Backend, Backend: c.Source}
	case c.Limited && cluster.Reports(p.in.Reports).Drawbacks(&p.state, c.Source) >= cluster.DefectWeight:
		return &cause.Cause{Code: cause.FetchingForDefect, Standby: c.Backend, Backend: c.Source}
	case c.Limited:
		return &cause.Cause{Code: cause.FetchingForMatch, Standby: c.Backend, Backend: c.Source}
	}
	return cause.Quote(fmt.Sprintf("%s is fetching WAL from %s, which has failover_priority 0", c.Backend, c.Source))
}

// settled reports whether a role may move to the standby b only because of its priority. The role last moved at
// the time moved, which is on the clock of the leader at that time.
func (p *pass) settled(b *cluster.Backend, moved time.Time) bool {
	o, ok := p.readyObservation(b)
	keepsUp := ok && o.LagBytes < maxLag
	steadilyUp := b.Status == cluster.StatusUp && p.timeInStatus(b) >= preferredWait
	roleAtRest := p.state.Operation == nil && p.in.Now.Sub(moved).Abs() >= preferredWait
	return keepsUp && steadilyUp && roleAtRest
}
