package failover

import (
	"cmp"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// matchWait is how long a preferred standby may fetch WAL from the most advanced one, unless siteWait applies.
const matchWait = 10 * time.Second

// drawbacks returns the value of candidate.mismatches for b.
func (p *pass) drawbacks(b *cluster.Backend) int {
	return cluster.Reports(p.in.Reports).Drawbacks(&p.state, b.Name)
}

// replaysLong reports whether a standby has 512 MB of WAL to replay. Its promotion could then take longer than
// matchWait, so a matching host gives it no advantage.
func (c candidate) replaysLong() bool { return c.replayBacklog >= 512<<20/maxLag }

// beginLimitedCatchUp has a standby fetch the WAL of best, if an operator has named it, its host matches the databases
// better (S5), it is at the old primary's site (L3), or it can accept writes sooner.
// It reports whether it has done so. The standby then wins the next comparison,
// because it has as much WAL. If it does not get there in time, best is promoted, so no commit is given up.
func (p *pass) beginLimitedCatchUp(best *candidate, reported []candidate, o *cluster.Operation) bool {
	fetchedOnce := !p.in.Known.Fetching.IsZero()
	if p.operatorChose(best) || fetchedOnce {
		return false
	}
	all := p.alternatives(reported, o.Old)
	able := slices.DeleteFunc(slices.Clone(all), candidate.replaysLong)
	c := &cluster.CatchUp{Source: cmp.Or(best.source, best.name), Timeline: best.timeline, End: best.end, Limited: true}
	if !o.Forced && slices.ContainsFunc(able, func(c candidate) bool { return c.target }) {
		c.Backend, c.Named = o.Target, true
	} else if match := bestMatch(*best, able); match != nil {
		c.Backend = match.name
	} else if near := nearStandby(*best, able); near != nil {
		c.Backend, c.Near = near.name, true
	} else if sooner := soonerStandby(*best, all); sooner != nil && !sooner.hasWALOf(*best) {
		c.Backend, c.Sooner = sooner.name, true
	} else {
		return false
	}
	p.proposeCatchUp(c)
	return true
}

// operatorChose reports whether an operator has named the best candidate, so that no preference may replace it.
func (p *pass) operatorChose(best *candidate) bool { return best.target || p.acceptedStandby() != "" }

// alternatives returns the candidates that may be preferred to the one with the most WAL.
func (p *pass) alternatives(reported []candidate, old string) []candidate {
	return slices.DeleteFunc(p.promotable(reported, old), func(c candidate) bool {
		walIntact := !p.lostFlushedWAL(c) && p.state.Continues(c.timeline, c.end, c.history)
		return c.unfit || c.rebuilding || !walIntact
	})
}

// bestMatch returns the standby whose host matches the databases best, or nil if none does so better than that of best.
func bestMatch(best candidate, others []candidate) *candidate {
	others = slices.DeleteFunc(slices.Clone(others), func(c candidate) bool { return c.mismatches >= best.mismatches })
	if len(others) == 0 {
		return nil
	}
	return new(slices.MaxFunc(others, func(a, b candidate) int {
		return cmp.Or(b.mismatches-a.mismatches, prefer(a.near, b.near), compareCandidates(a, b))
	}))
}

// fetchLimit returns how long a limited catch-up may take.
func fetchLimit(c *cluster.CatchUp) time.Duration {
	if c.Near {
		return siteWait
	}
	return matchWait
}

// fetchOverdue returns the time since the limit of a limited catch-up, which is negative until then, and whether one
// has begun.
func (p *pass) fetchOverdue() (time.Duration, bool) {
	return p.in.Now.Sub(p.in.Known.Fetching), !p.in.Known.Fetching.IsZero()
}
