package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// SilenceKind says what a member had to wait for.
type SilenceKind string

// The kinds of silences.
const (
	SilenceContact   SilenceKind = "contact"   // the member's lease expired
	SilenceInterface SilenceKind = "interface" // the interface of a virtual IP lost its carrier or gateway
	SilenceDisk      SilenceKind = "disk"      // a write to the Raft log hung
)

// silenceTexts holds the part of an event between the member and the duration.
var silenceTexts = map[SilenceKind]string{
	SilenceContact:   "had no contact with the majority",
	SilenceInterface: "had no network for its virtual IP",
	SilenceDisk:      "waited for its disk",
}

// Silence is an interruption that a member has outlasted.
type Silence struct {
	Member string        `json:"member"`
	ID     int64         `json:"id"` // distinguishes the silences of one member
	Kind   SilenceKind   `json:"kind"`
	For    time.Duration `json:"for"`
	At     time.Time     `json:"at,omitzero"` // when the leader recorded it
}

// ReportedSilence is a member's report of a current or recent Silence.
type ReportedSilence struct {
	Silence
	Ago time.Duration `json:"ago,omitempty"` // time since its end; 0 while it lasts
}

const (
	// A member keeps falling silent if FrequentSilences events have named it within SilenceWindow.
	FrequentSilences = 6
	SilenceWindow    = 10 * time.Minute
	// ReportedSilences limits the ended silences in a Report.
	ReportedSilences = 4
)

// Timers returns the durations that follow from the recorded tolerance, with the default lease.
func (s *State) Timers() timing.Timers { return timing.Timers{}.WithTolerance(s.Tolerance) }

// HasSilence reports whether the given silence is recorded.
func (s *State) HasSilence(silence Silence) bool {
	return slices.ContainsFunc(s.Silences, func(o Silence) bool { return o.Member == silence.Member && o.ID == silence.ID })
}

// KeepsFallingSilent reports whether a member's silences are frequent, and returns the time of the first recent one.
func (s *State) KeepsFallingSilent(member string, now time.Time) (since time.Time, frequent bool) {
	var events []time.Time
	for _, o := range s.Silences {
		if o.Member == member && now.Sub(o.At).Abs() < SilenceWindow {
			events = append(events, o.At)
		}
	}
	if events = slices.CompactFunc(events, time.Time.Equal); len(events) < FrequentSilences {
		return time.Time{}, false
	}
	return events[0], true
}

// ProcessEnded reports whether a member's absence is no silence, because it has announced its stop or another member has
// seen its process end.
func (all Reports) ProcessEnded(member string, now time.Time) bool {
	for _, r := range all {
		if !r.Stale(now) && ProcessEnded(r.MemberLinks, member) {
			return true
		}
	}
	return all[member].Leaving
}

// ProcessEnded reports whether the links of one member show that another member's process has ended.
func ProcessEnded(links []MemberLink, member string) (ended bool) {
	for _, l := range links {
		if l.To == member && l.State == LinkUp && !l.Ended {
			return false
		}
		if l.To == member && l.Ended {
			ended = true
		}
	}
	return ended
}

func (e *edit) setTolerance(c Command) error {
	if c.Tolerance < 0 {
		return fmt.Errorf("the tolerance %v is negative", c.Tolerance)
	}
	if c.Tolerance != e.Tolerance {
		e.Tolerance = c.Tolerance
		e.addEvent(Event{Kind: EventTolerance, Detail: c.Tolerance.String()})
	}
	return nil
}

// recordSilences adds one event for all silences of the command, and forgets those that no longer count.
func (e *edit) recordSilences(c Command) error {
	if len(c.Silences) == 0 {
		return errors.New("the command has no silence")
	}
	all := slices.Clone(e.Silences)
	for _, s := range c.Silences {
		s.At = e.at
		all = append(all, s)
	}
	e.Silences = nil
	count := map[string]int{}
	for _, s := range slices.Backward(all) {
		if count[s.Member]++; count[s.Member] <= FrequentSilences*ReportedSilences && e.at.Sub(s.At).Abs() < SilenceWindow {
			e.Silences = append(e.Silences, s)
		}
	}
	slices.Reverse(e.Silences)
	e.addEvent(Event{Kind: EventTolerated, Detail: describeSilences(c.Silences)})
	return nil
}

func describeSilences(all []Silence) string {
	var texts []string
	for _, s := range all {
		texts = append(texts, fmt.Sprintf("%s %s for %v", s.Member, silenceTexts[s.Kind], s.For.Round(100*time.Millisecond)))
	}
	return strings.Join(texts, ", ")
}
