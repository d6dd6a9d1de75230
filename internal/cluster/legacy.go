package cluster

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Up to Release020, a State stores each event as text, and at most one problem for each backend, also as
// text. This file reads and writes that encoding, which is used until all members support Release100.

// legacyState is the JSON form of a State up to Release020. Its fields shadow the fields of State that
// have the same name.
type legacyState struct {
	State
	Backends []legacyBackend `json:"backends"`
	Events   []legacyEvent   `json:"events,omitempty"`
	Problems *struct{}       `json:"problems,omitempty"`
}

type legacyBackend struct {
	Backend
	Trouble string `json:"trouble,omitempty"`
}

type legacyEvent struct {
	At      time.Time `json:"at"`
	Epoch   uint64    `json:"epoch"`
	Backend string    `json:"backend,omitempty"`
	Text    string    `json:"text"`
}

// LegacyText returns the text that stands for the problem in a State or Command up to Release020.
func (p Problem) LegacyText() string { return legacyWording.problemText(p.Kind, p.Detail) }

func newLegacyState(s State) legacyState {
	l := legacyState{State: s}
	// Clear the embedded fields, because legacyState has its own fields with the same JSON names.
	l.State.Backends, l.State.Events, l.State.Problems = nil, nil, nil
	for _, b := range s.Backends {
		old := legacyBackend{Backend: b}
		if p := s.Problem(b.Name); p != nil {
			old.Trouble = p.LegacyText()
		}
		l.Backends = append(l.Backends, old)
	}
	for _, e := range s.Events {
		l.Events = append(l.Events, legacyEvent{e.At, e.Epoch, e.Backend, legacyWording.eventText(e)})
	}
	return l
}

func (l *legacyState) state() State {
	s := l.State
	for _, b := range l.Backends {
		s.Backends = append(s.Backends, b.Backend)
		if b.Trouble != "" {
			s.Problems = append(s.Problems, parseLegacyProblem(b.Name, b.Trouble, b.Since))
		}
	}
	for _, old := range l.Events {
		e := parseLegacyEvent(old.Text)
		e.At, e.Epoch, e.Backend = old.At, old.Epoch, old.Backend
		s.Events = append(s.Events, e)
	}
	return s
}

// fileErrors derives the current errors in the members' configuration files from the events. The result is
// sorted by member.
func fileErrors(events []Event) (all []Problem) {
	faults := make(map[string]Problem)
	for _, e := range events {
		switch e.Kind {
		case EventFileFaulty:
			faults[e.Backend] = Problem{Kind: ProblemFileFaulty, Member: e.Backend, Detail: e.Reason, Since: e.At}
		case EventFileMended:
			delete(faults, e.Backend)
		default:
		}
	}
	for _, member := range slices.Sorted(maps.Keys(faults)) {
		all = append(all, faults[member])
	}
	return all
}

// leaveLegacy prepares the events and problems for Release100, which stores them in structured form. It
// converts them to text and back, so that a member that applied the commands and a member that restored a
// snapshot get the same State.
func (e *edit) leaveLegacy() {
	old := newLegacyState(e.State)
	s := old.state()
	e.Events, e.Problems = s.Events, append(s.Problems, fileErrors(s.Events)...)
	for i := range e.Problems {
		e.Problems[i].Since = e.at
	}
}

// setLegacyProblem replaces the single problem of a backend with the one that text describes. An empty text
// ends the problem.
func (e *edit) setLegacyProblem(b *Backend, text string) {
	old := e.Problem(b.Name)
	unchanged := old != nil && old.LegacyText() == text
	switch {
	case text == "" && old != nil:
		e.endProblem(*old)
	case text == "" || unchanged:
	default:
		p := parseLegacyProblem(b.Name, text, e.at)
		e.dropProblems(func(q Problem) bool { return q.Backend == b.Name && !q.Same(p) })
		e.setProblem(p)
	}
}

// parseLegacyProblem converts a problem from the text form that is used up to Release020 into a Problem.
// An unknown text becomes ProblemSlow.
func parseLegacyProblem(backend, text string, since time.Time) Problem {
	p := Problem{Kind: ProblemSlow, Backend: backend, Detail: text, Since: since}
	if kind, detail, ok := legacyWording.parseProblem(text); ok {
		p.Kind, p.Detail = kind, detail
		return p
	}
	for _, part := range []string{"it is not replaced", "nobody takes its place", " takes its place when "} {
		if strings.Contains(text, part) {
			p.Kind = ProblemNotReplaced
		}
	}
	return p
}

// legacyForms has patterns for the event texts of the first two releases that legacyWording cannot parse.
// These texts are either missing from legacyEventTexts or begin with their variable part.
var legacyForms = []struct {
	kind EventKind
	text *regexp.Regexp // the first group captures the detail
	// detail is used if the pattern captures no detail. reason is put in front of the event's reason.
	detail, reason string
}{
	{kind: EventNodeChanged, text: regexp.MustCompile(`^(address \S+ instead of \S+[^:])(?:: |$)`)},
	{kind: EventNodeChanged, text: regexp.MustCompile(`^configuration changed()(?:: |$)`), detail: "its settings"},
	{kind: EventNodeToRebuild, text: regexp.MustCompile(`^promotion abandoned, to be rebuilt()(?:: |$)`), reason: "its promotion was given up"},
	{kind: EventNodeStopped, text: regexp.MustCompile(`^down: stopped for the switchover()(?:: |$)`)},
	{kind: EventDiscarded, text: regexp.MustCompile(`^(\d+ bytes are|nothing is) discarded(?:: |$)`)},
}

// parseLegacyEvent returns the Event that a text of the first two releases describes.
func parseLegacyEvent(text string) Event {
	for _, f := range legacyForms {
		if m := f.text.FindStringSubmatch(text); m != nil {
			reason := strings.TrimSuffix(f.reason+": "+text[len(m[0]):], ": ")
			return Event{Kind: f.kind, Detail: cmp.Or(m[1], f.detail), Reason: strings.TrimPrefix(reason, ": ")}
		}
	}
	if e, ok := legacyWording.parseEvent(text); ok {
		return e
	}
	p := parseLegacyProblem("", text, time.Time{})
	return Event{Kind: EventTrouble, Problem: p.Kind, Detail: p.Detail}
}
