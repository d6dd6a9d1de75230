package cluster

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// MaxChanges bounds State.Changes.
const MaxChanges = 50

// Change is one change of the primary. One that was interrupted and went on is a Change to itself.
type Change struct {
	At       time.Time     `json:"at"`             // since then To takes writes
	From     string        `json:"from,omitempty"` // the primary before; "" there was none
	To       string        `json:"to"`
	Timeline uint32        `json:"timeline"`
	Kind     OperationKind `json:"kind,omitempty"`   // unknown: no operation led to it
	Reason   string        `json:"reason,omitempty"` // why writes stopped
	NoWrites time.Duration `json:"no_writes,omitempty"`
	Lost     *Loss         `json:"lost,omitempty"`    // nil: not known, or not yet: From has not come back. Never changed in place
	Unknown  string        `json:"unknown,omitempty"` // why Lost is nil although From has come back
	Outage   bool          `json:"outage,omitempty"`  // an Outage ended with this entry, and At is the first commit after it
}

// Loss is what a former primary had and the new one has not: it was acknowledged or not, and is discarded.
type Loss struct {
	Transactions uint64 `json:"transactions"` // committed ones
	Bytes        uint64 `json:"bytes"`        // of log
}

// Interruption is the time in which nobody takes writes.
type Interruption struct {
	Since  time.Time     `json:"since"`
	Kind   OperationKind `json:"kind,omitempty"`
	Reason string        `json:"reason,omitempty"`
}

// takesWrites reports whether there is a primary for new transactions. A pause is no change of it.
func (s *State) takesWrites() bool {
	return s.Primary != "" && (s.Operation == nil || s.Operation.Phase != PhaseDrain)
}

// recordChange compares the State with the one before it, and notes when writes stop and go on.
func (e *edit) recordChange(before *State, c Command) {
	if e.Format < SecondRelease {
		return
	}
	if was, is := before.takesWrites(), e.takesWrites(); was && !is {
		i := Interruption{Since: e.at.Add(-c.Silent), Reason: c.Reason}
		if o := e.Operation; o != nil {
			i.Kind, i.Reason = o.Kind, o.Reason
		}
		e.Interruption = &i
	} else if !is || was && before.Primary == e.Primary && before.Timeline == e.Timeline {
		return
	}
	if !e.takesWrites() {
		return
	}
	change := Change{At: e.at, From: before.LastPrimary(), To: e.Primary, Timeline: e.Timeline}
	if i := e.Interruption; i != nil {
		change.Kind, change.Reason, change.NoWrites = i.Kind, i.Reason, max(e.at.Sub(i.Since), 0)
	} else if old := before.Backend(before.Primary); old != nil && old.Status == StatusDown && e.Format >= ThirdRelease {
		change.NoWrites = e.at.Sub(old.Since) // somebody else has promoted the new one
	}
	if o := before.Operation; change.From == change.To || o != nil && o.Kind == Switchover {
		change.Lost = &Loss{} // the new one had all when the old one was stopped
	} else if before.OnDisk(change.From) {
		if change.Lost = new(Loss); !before.OnDisk(change.To) || before.didWithout(change.To) { // its log is not compared: it is not mounted
			change.Lost, change.Unknown = nil, "an operator did without what only the disk of "+change.From+" had"
		}
	}
	e.Interruption = nil
	e.addChange(change)
}

// addChange adds an entry to the history, and drops the oldest one if the history is full. If outages fill half of it,
// the oldest of them goes instead, so that many short ones do not push the failovers out.
func (e *edit) addChange(change Change) {
	e.Changes = append(slices.Clone(e.Changes), change)
	if len(e.Changes) <= MaxChanges {
		return
	}
	var outages []int
	for i := range e.Changes {
		if e.Changes[i].OnlyOutage() {
			outages = append(outages, i)
		}
	}
	oldest := 0
	if len(outages) >= MaxChanges/2 {
		oldest = outages[0]
	}
	e.Changes = slices.Delete(e.Changes, oldest, oldest+1)
}

// lose notes what the former primary b has more than the present one.
func (e *edit) lose(b *Backend, c Command) error {
	if c.Lost == nil && c.Reason == "" {
		return errors.New("it is not said what is lost")
	}
	for i, change := range slices.Backward(e.Changes) {
		if change.From != b.Name || change.To == b.Name {
			continue
		}
		switch {
		case change.Lost != nil:
		case c.Lost == nil && change.Unknown == "":
			e.Changes = slices.Clone(e.Changes)
			e.Changes[i].Unknown = c.Reason
			e.addEvent(Event{Kind: EventDiscarded, Backend: b.Name, Detail: "it is not known what is", Reason: c.Reason})
		case c.Lost != nil:
			lost := *c.Lost
			e.Changes = slices.Clone(e.Changes)
			e.Changes[i].Lost, e.Changes[i].Unknown = &lost, ""
			event := Event{Kind: EventDiscarded, Backend: b.Name, Detail: "nothing is", Reason: change.To + " has all that it had"}
			if lost != (Loss{}) {
				what := "transactions"
				if lost.Transactions == 1 {
					what = "transaction"
				}
				event.Detail = fmt.Sprintf("%d bytes are", lost.Bytes)
				event.Reason = fmt.Sprintf("%d %s that %s did not get", lost.Transactions, what, change.To)
			}
			e.addEvent(event)
		}
		return nil
	}
	return nil
}
