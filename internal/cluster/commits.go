package cluster

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// Commits records when the primary has committed which part of its WAL, so that any member can tell how long a span of
// commits a standby may lack (S5). Its times are on the commit clock, which each leader continues with its own monotonic
// clock (see CommitClock). It is immutable.
type Commits struct {
	// Batches divides the WAL that has commits, oldest first. Both End and Since increase.
	Batches []Batch `json:"batches"`
	// Ended is the Run.Ended of the last probe, and Seen is the time of that probe.
	Ended uint64        `json:"ended"`
	Seen  time.Duration `json:"seen"`
	// Until is the last recorded time at which the primary could commit.
	Until time.Duration `json:"until"`
}

// Batch describes the commits that follow the End of the previous batch.
type Batch struct {
	End   LSN           `json:"end"`   // a standby with this much WAL has them all
	Since time.Duration `json:"since"` // none of them is older
}

// beforeRecord is the Since of the commits that precede the first record. Their age is unknown.
const beforeRecord = -1

// anyAge is the result of MayLack for such commits.
const anyAge = time.Duration(math.MaxInt64)

// Stretch is a part of the primary's WAL.
type Stretch struct {
	From LSN `json:"from"`
	To   LSN `json:"to"`
}

// Equal reports whether c and o hold the same record. Either may be nil.
func (c *Commits) Equal(o *Commits) bool {
	if c == nil || o == nil {
		return c == o
	}
	return c.Ended == o.Ended && c.Seen == o.Seen && c.Until == o.Until && slices.Equal(c.Batches, o.Batches)
}

// End returns the position up to which a standby needs the WAL to have all recorded commits.
func (c *Commits) End() LSN {
	if len(c.Batches) == 0 {
		return 0
	}
	return c.Batches[len(c.Batches)-1].End
}

// blind reports whether the primary could commit for some time after its last probe.
func (c *Commits) blind() bool { return c.Until-c.Seen > timing.MarksInterval }

// upTo returns the record for a primary whose WAL ends at end.
func (c Commits) upTo(end LSN) *Commits {
	c.Batches = slices.Clone(c.Batches)
	for i := range c.Batches {
		c.Batches[i].End = min(c.Batches[i].End, end)
	}
	c.Batches = withoutEmpty(c.Batches)
	return &c
}

// withoutEmpty removes each batch that has no WAL of its own.
func withoutEmpty(all []Batch) []Batch {
	return slices.CompactFunc(all, func(a, b Batch) bool { return a.End == b.End })
}

// inherited returns the record for a new timeline with the given history. A standby that has missed the promotion
// still lacks the earlier commits. c may be nil.
func (c *Commits) inherited(history []Fork) *Commits {
	if c == nil || len(history) == 0 {
		return c
	}
	next := c.upTo(history[len(history)-1].End)
	next.Seen = next.Until
	return next
}

// MayLack returns an upper bound for the span of the commits that a standby lacks whose WAL ends at end. It counts from
// the first of them to the last moment at which the primary could commit, because the leader learns of a commit only
// afterward. The result is 0 if the standby lacks no recorded commit; it may still lack those since the last record.
// known is false if there is no record.
func (s *State) MayLack(end LSN) (span time.Duration, known bool) {
	c := s.Marks.Commits
	if c == nil || s.MaxLoss == 0 {
		return 0, false
	}
	first := c.Seen
	if i := slices.IndexFunc(c.Batches, func(b Batch) bool { return b.End > end }); i >= 0 {
		if first = c.Batches[i].Since; first == beforeRecord {
			return anyAge, true
		}
	} else if !c.blind() {
		return 0, true
	}
	unrecorded := timing.MarksInterval + s.Marks.Lease
	return (c.Until + unrecorded - first + time.Second - 1).Truncate(time.Second), true
}

// LimitsLoss reports whether a failover may give up commits, and must therefore bound that loss. With failover.synchronous:
// auto, that includes a primary whose settings exempt commits from the wait, because its owner has chosen no stricter rule.
func (s *State) LimitsLoss() bool {
	primary, g := s.Backend(s.LastPrimary()), s.Guarantee
	return s.Sync.Method == SyncNone || g != nil && g.Rule.Auto && primary != nil && s.weakened(primary)
}

// BeyondMaxLoss returns the reason why failover.max_loss forbids the promotion of a standby whose WAL ends at end, or
// nil. With synchronous replication or a DRBD disk, other rules decide.
func (s *State) BeyondMaxLoss(standby string, end LSN) *cause.Cause {
	if !s.LimitsLoss() || s.OnDisk(s.LastPrimary()) || standby == s.LastPrimary() {
		return nil
	}
	if span, _ := s.MayLack(end); span == anyAge {
		return &cause.Cause{Code: cause.BeyondRecord, Standby: standby, Primary: s.LastPrimary()}
	} else if span > s.MaxLoss {
		return &cause.Cause{Code: cause.BeyondMaxLoss, Standby: standby, Primary: s.LastPrimary(), Duration: span}
	}
	return nil
}

// MostWAL returns the position that a standby's WAL can be expected to reach. That includes the WAL which a restarted
// standby has on disk and has not replayed. l may be nil.
func (s *State) MostWAL(standby string, l *Local) LSN {
	end := s.Marks.Flushed[standby]
	if l == nil {
		return end
	}
	if l.WAL != nil && l.WAL.Timeline == l.Timeline {
		return max(l.End, l.WAL.High)
	}
	return max(end, l.End)
}

// LossAccepted reports whether an operator has given up the commits that the primary of a timeline had not passed on.
func (s *State) LossAccepted(timeline uint32) bool {
	return slices.ContainsFunc(s.PrimaryTerms, func(t PrimaryTerm) bool { return t.Timeline == timeline && t.LossAccepted })
}

// recordLossAccepted notes that an operator has given up the last commits of the recorded timeline.
func (e *edit) recordLossAccepted() {
	e.PrimaryTerms = slices.Clone(e.PrimaryTerms)
	for i := range e.PrimaryTerms {
		if t := &e.PrimaryTerms[i]; t.Timeline == e.Timeline {
			t.LossAccepted = true
		}
	}
}

// KeepsCommits reports whether the named backend is quarantined because it has commits that the cluster lacks (S6).
func (s *State) KeepsCommits(backend string) bool {
	return slices.ContainsFunc(s.Problems, Problem{Kind: ProblemCommitsKept, Backend: backend}.Same)
}

// UnlimitedLoss is the value of failover.max_loss that sets no limit.
const UnlimitedLoss = "unlimited"

// DescribeMaxLoss returns a value of State.MaxLoss as it is written in the configuration.
func DescribeMaxLoss(limit time.Duration) string {
	if limit == 0 {
		return UnlimitedLoss
	}
	return limit.String()
}

func (e *edit) setMaxLoss(c Command) error {
	if c.MaxLoss < 0 {
		return fmt.Errorf("the limit %v is negative", c.MaxLoss)
	}
	if c.MaxLoss == e.MaxLoss {
		return nil
	}
	if e.MaxLoss = c.MaxLoss; e.MaxLoss == 0 {
		e.Marks.Commits = nil
	}
	e.addEvent(Event{Kind: EventMaxLoss, Detail: DescribeMaxLoss(c.MaxLoss)})
	return nil
}
