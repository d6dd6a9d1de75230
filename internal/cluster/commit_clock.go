package cluster

import (
	"math"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// CommitClock is the memory with which one leader keeps State.Marks.Commits up to date.
type CommitClock struct {
	zero time.Time // the leader's time at which the commit clock showed 0
	// quiet is the time of the last probe that has shown no new commit. It is not recorded while every standby has all
	// commits, so that an idle cluster writes nothing.
	quiet time.Duration
	ended uint64 // Run.Ended of that probe
	// origin is the Run.Origin of that probe. down is the last time at which no member has used a primary.
	origin LSN
	down   time.Duration
}

// NewCommitClock returns the clock of a leader that takes office at now. It assumes that its predecessor has failed
// just before the next record.
func NewCommitClock(s *State, now time.Time) CommitClock {
	if c := s.Marks.Commits; c != nil {
		now = now.Add(-c.Until - timing.MarksInterval)
	}
	return CommitClock{zero: now}
}

// Next returns the value for Marks.Commits. reports has those of the connected members, and flushed is the value for
// Marks.Flushed.
func (k *CommitClock) Next(s *State, reports Reports, flushed map[string]LSN, now time.Time) *Commits {
	old, primary := s.Marks.Commits, s.Backend(s.Primary)
	if s.MaxLoss == 0 || s.OnDisk(s.LastPrimary()) {
		return nil
	}
	if primary == nil {
		k.down = now.Sub(k.zero)
		return old
	}
	o, _ := reports.LastReady(primary)
	probed := o.Role == RolePrimary && s.OnTimeline(o.SystemID, o.Timeline) && o.Run.Ended > 0 && s.AheadAtStart(o) == ""
	if !probed && primary.Status == StatusDown {
		k.down = now.Sub(k.zero)
	}
	l := reports.agent(primary)
	var next Commits
	switch {
	case old != nil:
		next = *old
	case probed && l.IsPrimaryOn(s.Timeline):
		// Unlike the probe's position, the agent's is flushed, so the standbys that stream have it.
		next = Commits{Batches: []Batch{{End: l.End, Since: beforeRecord}}}
	case !probed || primary.Agent != "":
		return nil
	}
	if k.ended == next.Ended {
		next.Seen = max(next.Seen, k.quiet)
	}
	if probed {
		if o.Run.Ended != next.Ended {
			next.Batches = append(slices.Clip(next.Batches), k.newBatches(&next, o)...)
		}
		next = *next.upTo(o.LSN) // A crash loses the WAL that was not flushed.
		next.Ended, next.Seen = o.Run.Ended, max(next.Seen, o.At.Add(-o.ProbeDuration).Sub(k.zero))
		next.Until = max(next.Until, reports.lastReportedReady(primary).Sub(k.zero))
		k.quiet, k.ended, k.origin = next.Seen, next.Ended, o.Run.Origin
	}
	next.Until = max(next.Until, next.Seen, reports.lastWrite().Sub(k.zero))
	var positions []LSN
	for i := range s.Backends {
		if b := &s.Backends[i]; b != primary && b.Agent != "" {
			positions = append(positions, flushed[b.Name])
		}
	}
	if l.IsPrimaryOn(s.Timeline) {
		next.Batches = withoutQuiet(next.Batches, l.Quiet)
	}
	next.Batches = thinned(next.Batches, positions, next.Until)
	if old == nil {
		return &next
	}
	allHaveAll := !slices.ContainsFunc(positions, func(at LSN) bool { return at < next.End() })
	unchanged := next.Ended == old.Ended && slices.Equal(next.Batches, old.Batches) && !next.blind() && !old.blind()
	if allHaveAll && unchanged {
		return old
	}
	return &next
}

// newBatches returns the batches for the commits between the last probe in c and the probe o. If the primary has started
// or was promoted meanwhile, the commits after that are not older than the end of the outage.
func (k *CommitClock) newBatches(c *Commits, o Observation) []Batch {
	started := max(o.Run.Origin, OriginMargin) - OriginMargin
	if k.down <= c.Seen || o.Run.Origin == k.origin || started == 0 {
		return []Batch{{End: o.LSN, Since: c.Seen}}
	}
	return []Batch{{End: max(started, c.End()), Since: c.Seen}, {End: o.LSN, Since: k.down}}
}

// lastReportedReady returns the time of the newest report in which b is ready. MayLack adds the lease that follows it.
func (all Reports) lastReportedReady(b *Backend) (last time.Time) {
	for _, r := range all {
		ready := slices.ContainsFunc(r.Probes, func(p ProbeResult) bool { return p.Backend == b.Name && p.Ready })
		if ready && r.At.After(last) {
			last = r.At
		}
	}
	return last
}

// lastWrite returns when a write through any member has last succeeded, or the zero time.
func (all Reports) lastWrite() (last time.Time) {
	for _, r := range all {
		if r.Outcome == nil {
			continue
		}
		for _, age := range []time.Duration{r.Outcome.Committed, r.Outcome.Wrote} {
			if at := r.At.Add(-age); age > 0 && at.After(last) {
				last = at
			}
		}
	}
	return last
}

// withoutQuiet moves the end of each batch back over the stretches that have no commit of an application.
func withoutQuiet(all []Batch, quiet []Stretch) []Batch {
	all = slices.Clone(all)
	for _, q := range quiet {
		for i := range all {
			if b := &all[i]; q.From < b.End && b.End <= q.To {
				b.End = q.From
			}
		}
	}
	return withoutEmpty(all)
}

// maxBatches limits the size of a Raft log entry.
const maxBatches = 32

// thinned joins the batches that every standby has, and as many others as needed to leave maxBatches. That can only raise
// MayLack. It prefers the batches that are short for their age, and avoids those that a standby's position separates.
func thinned(all []Batch, positions []LSN, now time.Duration) []Batch {
	all = slices.Clone(all)
	join := func(i int) {
		all[i].End = all[i+1].End
		all = slices.Delete(all, i+1, i+2)
	}
	for len(all) > 1 && !slices.ContainsFunc(positions, func(at LSN) bool { return at < all[1].End }) {
		join(0)
	}
	// cost is the length of the joined batch in relation to its age.
	cost := func(i int) float64 {
		if slices.ContainsFunc(positions, func(at LSN) bool { return all[i].End <= at && at < all[i+1].End }) {
			return math.Inf(1)
		}
		end := now
		if i+2 < len(all) {
			end = all[i+2].Since
		}
		return float64(end-all[i].Since) / float64(now-end+timing.MarksInterval)
	}
	for len(all) > maxBatches {
		cheapest := 0
		for i := range len(all) - 1 {
			if cost(i) < cost(cheapest) {
				cheapest = i
			}
		}
		join(cheapest)
	}
	return all
}
