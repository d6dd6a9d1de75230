package failover

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// matchWait is how long a standby whose host matches the databases may fetch WAL from a standby whose host does not.
const matchWait = 10 * time.Second

// replaysLong reports whether a standby has 512 MB of WAL to replay. Its promotion could then take longer than
// matchWait, so a matching host gives it no advantage.
func (c candidate) replaysLong() bool { return c.replayBacklog >= 512<<20/maxLag }

// beginMatchingCatchUp has a standby fetch the WAL of best, if its host matches the databases better (S5). It reports
// whether it has done so. The standby then wins the next comparison, because it has as much WAL. If it does not get
// there within matchWait, best is promoted, so no commit is given up.
func (p *pass) beginMatchingCatchUp(best *candidate, reported []candidate, o *cluster.Operation) bool {
	if best.target || p.acceptedStandby() != "" || p.state.Format < cluster.SixthRelease || !p.in.Known.Fetching.IsZero() {
		return false
	}
	better := slices.DeleteFunc(p.promotable(reported, o.Old), func(c candidate) bool {
		return c.mismatches >= best.mismatches || c.unfit || c.rebuilding || c.replaysLong() ||
			p.lostFlushedWAL(c) || !p.state.Continues(c.timeline, c.end, c.history)
	})
	if len(better) == 0 {
		return false
	}
	fewest := slices.MinFunc(better, func(a, b candidate) int { return a.mismatches - b.mismatches }).mismatches
	match := slices.MaxFunc(slices.DeleteFunc(better, func(c candidate) bool { return c.mismatches > fewest }), compareCandidates)
	c := &cluster.CatchUp{Backend: match.name, Source: best.name, Timeline: best.timeline, End: best.end, Limited: true}
	if best.source != "" {
		c.Source = best.source
	}
	p.proposeCatchUp(c)
	return true
}

// fetchedFor returns the time since a standby began to fetch WAL because its host matches, and whether one has.
func (p *pass) fetchedFor() (time.Duration, bool) {
	return p.in.Now.Sub(p.in.Known.Fetching), !p.in.Known.Fetching.IsZero()
}
