package cluster

import (
	"cmp"
	"errors"
	"slices"
	"time"
)

// Outage is a period in which clients cannot write, for any reason. The leader derives it from the results of
// the members' write probes (Report.Outcome) and from the availability of the virtual IPs. It is immutable.
type Outage struct {
	Since    time.Time `json:"since"`           // last time at which writes are known to have worked
	Cause    string    `json:"cause,omitempty"` // empty if unknown; never contains an error message
	SQLState string    `json:"sqlstate,omitempty"`
	First    string    `json:"first,omitempty"` // first known cause, which is recorded in State.Changes
	Stated   time.Time `json:"stated"`          // when Cause or SQLState last changed
}

// CauseCommitsWait is the Cause of an outage in which the primary flushes commits but no standby confirms
// them.
const CauseCommitsWait = "commits wait for a synchronous standby"

// Why returns the cause in readable form. Apply stores the result in the State, so the wording must not
// change.
func (o *Outage) Why() string {
	switch {
	case o.Cause != "":
		return o.Cause
	case o.SQLState != "":
		return "cause unknown, last SQLSTATE " + o.SQLState
	}
	return "cause unknown"
}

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
		e.recordOutage(was, c.Reason)
		e.addEvent(Problem{Kind: ProblemWritesFail, Backend: e.LastPrimary()}.event(true))
		return nil
	}
	next := Outage{Since: e.at.Add(-c.Silent), Cause: c.Reason, SQLState: c.SQLState, First: c.Reason, Stated: e.at}
	if n := len(e.Changes); n > 0 && e.Changes[n-1].Outage && e.Changes[n-1].At.After(next.Since) && !e.Changes[n-1].At.After(e.at) {
		// Start no earlier than the end of the previous outage, so that no time is counted twice.
		next.Since = e.Changes[n-1].At
	}
	if was != nil {
		next.Since, next.First = was.Since, cmp.Or(was.First, c.Reason)
		if next.Why() == was.Why() {
			return nil
		}
	}
	e.Outage = &next
	e.addEvent(Problem{Kind: ProblemWritesFail, Backend: e.LastPrimary(), Detail: next.Why()}.event(false))
	return nil
}

// recordOutage adds an outage that has just ended to State.Changes. If the primary changed during the outage,
// those changes already have entries. It then extends their durations to cover the outage instead, so that no
// time is counted twice. unknown is the reason why the primary may have lost data, or "".
func (e *edit) recordOutage(o *Outage, unknown string) {
	why := cmp.Or(o.First, o.Why())
	first := len(e.Changes)
	for first > 0 && e.Changes[first-1].At.After(o.Since) && !e.Changes[first-1].Outage {
		first--
	}
	if first == len(e.Changes) {
		primary := e.LastPrimary()
		e.addChange(Change{At: e.at, From: primary, To: primary, Timeline: e.Timeline, Reason: why, Lost: &Loss{}})
		first = len(e.Changes) - 1
	}
	e.Changes = slices.Clone(e.Changes)
	last := &e.Changes[len(e.Changes)-1]
	last.At, last.Outage = e.at, true
	if last.From == last.To && last.Kind == OperationUnknown {
		last.Reason = why
	}
	if last.From == last.To && last.Lost != nil && unknown != "" && e.Format >= FifthRelease {
		last.Lost, last.Unknown = nil, unknown
	}
	since := o.Since
	for i := first; i < len(e.Changes); i++ {
		c := &e.Changes[i]
		c.NoWrites, since = max(c.NoWrites, c.At.Sub(since)), c.At
	}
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
