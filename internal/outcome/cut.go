package outcome

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	// cutProofLasts is how long a member keeps turning its clients away without new proof that another site serves them.
	// An election interrupts the proof for less time.
	cutProofLasts = 10 * time.Second
	// cutRemembered is how long after the end of a cut the member still reports it. Its neighbors notice the end within
	// that time.
	cutRemembered = 10 * time.Second
)

// Cut observes whether this member is cut off from a primary at another site, while clients can write elsewhere (rule L6 in
// docs/dev/safety.md). Such a member has a lease, and no neighbor may be fit for its virtual IP, so nothing else would make
// its clients try their next address.
type Cut struct {
	Member  string
	State   func() *cluster.State
	Reports func(context.Context) (map[string]cluster.Reported, error)
	// Responds reports whether the primary responds to this member's health checks.
	Responds func(primary string) bool
	// TurnAway is called repeatedly during a cut. Readmit is called afterward, until it succeeds.
	TurnAway func()
	Readmit  func(context.Context) error
	Logger   *slog.Logger

	active, recent atomic.Bool

	// Only Run uses these fields.
	proven, ended time.Time
	failures      logthrottle.Throttle
}

// Report sets the fields of r that describe the cut.
func (c *Cut) Report(r *cluster.Report) { r.TurnsAway, r.TurnedAway = c.active.Load(), c.recent.Load() }

// Run checks for a cut periodically until ctx is done.
func (c *Cut) Run(ctx context.Context) error {
	for {
		if !sleep.For(ctx, tick) {
			return nil
		}
		c.check(ctx)
	}
}

func (c *Cut) check(ctx context.Context) {
	s := c.State()
	if own, home := s.MemberSite(c.Member), s.PrimarySite(); own == "" || home == "" || own == home || c.Responds(s.Primary) {
		c.proven = time.Time{}
	} else if c.prove(ctx) {
		c.proven = time.Now()
	}
	switch {
	case time.Since(c.proven) < cutProofLasts:
		if !c.active.Swap(true) {
			c.Logger.Warn("turning clients away, because the primary is unreachable and another site serves writes", "backend", s.Primary)
		}
		c.TurnAway()
	case c.active.Load():
		if err := c.Readmit(ctx); err == nil {
			c.Logger.Info("admitting clients again")
			c.active.Store(false)
			c.ended = time.Now()
		} else if c.failures.Count("") > 0 {
			c.Logger.Error("cannot reopen listen.address; stop the program that uses its port", "err", err)
		}
	}
	c.recent.Store(c.active.Load() || time.Since(c.ended) < cutRemembered)
}

// prove reports whether the members' current reports show a cut.
func (c *Cut) prove(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, timing.MaxReportInterval)
	defer cancel()
	reports, err := c.Reports(ctx)
	s, now := c.State(), time.Now()
	if own := reports[c.Member]; err != nil || s.UpPrimary() == nil || s.PrimaryBlocked() || own.Stale(now) || !lacksPath(own.Report, s) {
		return false
	}
	for member, r := range reports {
		if site := s.MemberSite(member); site != "" && site != s.MemberSite(c.Member) && servesWrites(r, now) {
			return true
		}
	}
	return false
}

// lacksPath reports whether the network has kept a member from the primary for longer than a tolerated silence. An
// overloaded server does not count, because its host still acknowledges packets.
func lacksPath(r cluster.Report, s *cluster.State) bool {
	f := r.Outcome.Failing()
	return f != nil && f.Step == cluster.StepLogin && slices.ContainsFunc(r.Probes, func(p cluster.ProbeResult) bool {
		e := p.Evidence
		return p.Backend == s.Primary && !p.Alive && e.Unanswered >= s.Timers().SiteCut() && (p.Refused || e.Unacknowledged >= s.Timers().PathLost())
	})
}

// servesWrites reports whether clients can write through a member. The member must not have just recovered, because the
// members notice the return of a primary at different times.
func servesWrites(r cluster.Reported, now time.Time) bool {
	if !r.CommittedAfter(now.Add(-timing.RecentCommit)) || r.Outcome.Assumed || r.Closed || r.Leaving || r.Fault != "" {
		return false
	}
	if f := r.Outcome.Failure; f != nil && f.Ended < timing.OutageAfter {
		return false
	}
	forWrites := slices.DeleteFunc(slices.Clone(r.Links), func(l cluster.Link) bool { return l.Reads != nil || l.Replication })
	return len(forWrites) == 0 || slices.ContainsFunc(forWrites, func(l cluster.Link) bool { return l.Held })
}
