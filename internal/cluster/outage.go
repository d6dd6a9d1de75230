package cluster

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// Outage is a period in which clients cannot write, for any reason. The leader derives it from the results of
// the members' write probes (Report.Outcome) and from the availability of the virtual IPs. It is immutable.
type Outage struct {
	Since time.Time `json:"since"` // last time at which writes are known to have worked
	// Coded or Cause is the latest cause, and FirstCoded or First is the first known one. All are empty if no cause is
	// known. None contains an error message.
	Cause      string       `json:"cause,omitempty"`
	Coded      *cause.Cause `json:"coded,omitempty"`
	SQLState   string       `json:"sqlstate,omitempty"`
	First      string       `json:"first,omitempty"`
	FirstCoded *cause.Cause `json:"first_coded,omitempty"`
	Stated     time.Time    `json:"stated"` // when the cause or SQLState last changed
}

// Latest returns the latest cause. Without one, it returns a cause that stands for the SQLSTATE or is cause.Unknown.
func (o *Outage) Latest() *cause.Cause {
	unexplained := &cause.Cause{Code: cause.Unknown}
	if o.SQLState != "" {
		unexplained = &cause.Cause{Code: cause.LastSQLState, SQLState: o.SQLState}
	}
	return cmp.Or(o.Coded, cause.Quote(o.Cause), unexplained)
}

// first returns the cause that State.Changes records for the outage.
func (o *Outage) first() *cause.Cause { return cmp.Or(o.FirstCoded, cause.Quote(o.First), o.Latest()) }

// Why returns the text of the latest cause for operators.
func (o *Outage) Why() string { return o.Latest().String() }

// setOutage records the start of an outage, a change of its cause, or its end.
func (e *edit) setOutage(c Command) error {
	was := e.Outage
	switch {
	case e.LastPrimary() == "" && !c.Off:
		return errors.New("there has never been a primary")
	case c.Off && was == nil:
		return nil
	case c.Off:
		e.Outage = nil
		e.recordOutage(was, cmp.Or(c.Cause, cause.Quote(c.Reason)))
		e.addEvent(Problem{Kind: ProblemWritesFail, Backend: e.LastPrimary()}.event(true))
		return nil
	}
	next := Outage{Since: e.at.Add(-c.Silent), Cause: c.Reason, Coded: c.Cause, SQLState: c.SQLState, First: c.Reason, FirstCoded: c.Cause, Stated: e.at}
	if ended, ok := e.LastOutageEnd(e.at); ok && ended.After(next.Since) {
		// Start no earlier than the end of the previous outage, so that no time is counted twice.
		next.Since = ended
	}
	if was != nil {
		if next.Since = was.Since; was.First != "" || was.FirstCoded != nil {
			next.First, next.FirstCoded = was.First, was.FirstCoded
		}
		if next.Latest().Equal(was.Latest()) {
			return nil
		}
	}
	e.Outage = &next
	p := Problem{Kind: ProblemWritesFail, Backend: e.LastPrimary()}
	p.Detail, p.Cause = e.stored(next.Latest())
	e.addEvent(p.event(false))
	return nil
}

// recordOutage adds an outage that has just ended to State.Changes. If the primary changed during the outage,
// those changes already have entries. It then extends their durations to cover the outage instead, so that no
// time is counted twice. unknown is the reason why the primary may have lost data, or nil.
func (e *edit) recordOutage(o *Outage, unknown *cause.Cause) {
	first := len(e.Changes)
	for first > 0 && e.Changes[first-1].At.After(o.Since) && !e.Changes[first-1].Outage {
		first--
	}
	if first == len(e.Changes) {
		primary := e.LastPrimary()
		e.addChange(Change{At: e.at, From: primary, To: primary, Timeline: e.Timeline, Lost: &Loss{}})
		first = len(e.Changes) - 1
	}
	e.Changes = slices.Clone(e.Changes)
	last := &e.Changes[len(e.Changes)-1]
	last.At, last.Outage = e.at, true
	if last.From == last.To && last.Kind == OperationUnknown {
		last.Reason, last.Cause = e.stored(o.first())
	}
	if last.Order == nil && e.Format >= Release160 {
		last.Order = e.takeoverSince(o.Since)
	}
	countedAsLossless := last.From == last.To && last.Lost != nil
	if countedAsLossless && unknown != nil && e.Format >= Release110 {
		last.Lost = nil
		last.Unknown, last.UnknownCause = e.stored(unknown)
	}
	since := o.Since
	for i := first; i < len(e.Changes); i++ {
		c := &e.Changes[i]
		c.NoWrites, since = max(c.NoWrites, c.At.Sub(since)), c.At
	}
}

// LastOutageEnd returns the time of the newest entry of Changes, and whether that entry has ended an outage by now. The
// clock of an earlier leader may have been ahead.
func (s *State) LastOutageEnd(now time.Time) (time.Time, bool) {
	if len(s.Changes) == 0 {
		return time.Time{}, false
	}
	last := &s.Changes[len(s.Changes)-1]
	return last.At, last.Outage && !last.At.After(now)
}

// LastChange returns the most recent entry of Changes that is not merely an outage, or nil if there is none.
func (s *State) LastChange() *Change {
	for i := len(s.Changes) - 1; i >= 0; i-- {
		if !s.Changes[i].OnlyOutage() {
			return &s.Changes[i]
		}
	}
	return nil
}

// OnlyOutage reports whether the entry is an outage during which no failover or switchover took place.
func (c *Change) OnlyOutage() bool { return c.Outage && c.From == c.To && c.Kind == OperationUnknown }
