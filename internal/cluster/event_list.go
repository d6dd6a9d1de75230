package cluster

import (
	"slices"
	"time"
)

const (
	// MaxEvents is the maximum length of State.Events.
	MaxEvents = 2000
	// RecentEvents is the number of the newest events that State.Events always has. Below Release160, it has no others.
	RecentEvents = 100
	// maxEventText limits the bytes of text in the other events, so that long errors cannot make a snapshot too large.
	maxEventText = 1 << 20
	// eventShelfLife is the age from which an event is dropped before any newer one.
	eventShelfLife = 30 * 24 * time.Hour
)

// addEvent appends an event and marks the State as changed. The first event of a command increments the
// epoch.
func (e *edit) addEvent(event Event) {
	if !e.changed {
		e.changed = true
		e.Epoch++
	}
	event.At, event.Epoch = e.at, e.Epoch
	e.Events = append(e.Events, event)
	for e.tooManyEvents() {
		i := 0
		if e.Format >= Release160 {
			i = e.expendableEvent()
			e.EventsDropped = slices.MaxFunc([]time.Time{e.EventsMissingUntil(), e.Events[i].At}, time.Time.Compare)
		}
		e.Events = slices.Delete(e.Events, i, i+1)
	}
}

// olderEvents returns the events that precede the RecentEvents newest ones.
func (s *State) olderEvents() []Event { return s.Events[:max(0, len(s.Events)-RecentEvents)] }

func (s *State) tooManyEvents() bool {
	if s.Format < Release160 {
		return len(s.Events) > RecentEvents
	}
	text, older := 0, s.olderEvents()
	for i := range older {
		text += len(older[i].Detail) + len(older[i].Reason) + older[i].Cause.TextSize()
	}
	return len(s.Events) > MaxEvents || text > maxEventText
}

// expendableEvent returns the index of the event to drop. Unless an event has exceeded eventShelfLife, that is the oldest
// of those that repeat most often. A flapping problem or server therefore displaces only its own events.
func (e *edit) expendableEvent() int {
	older := e.olderEvents()
	if e.at.Sub(older[0].At) > eventShelfLife {
		return 0
	}
	type topic struct {
		kind    EventKind
		problem ProblemKind
		backend string
	}
	topicOf := func(e Event) topic { return topic{e.Kind, e.Problem, e.Backend} }
	counts, most := make(map[topic]int), 0
	for _, event := range older {
		counts[topicOf(event)]++
		most = max(most, counts[topicOf(event)])
	}
	return slices.IndexFunc(older, func(event Event) bool { return counts[topicOf(event)] == most })
}

// EventsMissingUntil returns the time up to which Events is incomplete, or the zero time if no event has been dropped.
func (s *State) EventsMissingUntil() time.Time {
	cutByEarlierFormat := len(s.Events) >= RecentEvents && s.Events[0].Epoch > 1
	if s.EventsDropped.IsZero() && cutByEarlierFormat {
		return s.Events[0].At
	}
	return s.EventsDropped
}

// WithRecentEvents returns a copy of s that has only the RecentEvents newest events. It is for readers that process
// the whole State after each change.
func (s *State) WithRecentEvents() *State {
	short := *s
	short.Events = s.Events[len(s.olderEvents()):]
	return &short
}
