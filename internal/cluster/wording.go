package cluster

import (
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// A wording is a set of texts for events and problems. In a text, %s stands for the detail.
type wording struct {
	event    func(EventKind) string
	problem  func(ProblemKind) string
	resolved func(ProblemKind) string // text of the event that ends a problem
}

// currentWording is the wording that operators see.
var currentWording = wording{
	event:    func(k EventKind) string { return eventForms[k].text },
	problem:  func(k ProblemKind) string { return problemForms[k].text },
	resolved: ProblemKind.resolvedText,
}

// problemText returns the text of a problem with its detail filled in.
func (w wording) problemText(kind ProblemKind, detail string) string {
	return cause.Fill(w.problem(kind), detail, cause.HiddenProblem(kind.String()))
}

// eventText returns the text of an event, followed by its reason if it has one.
func (w wording) eventText(e Event) string {
	text := cause.Fill(w.event(e.Kind), e.Detail, "an event of the kind "+e.Kind.String()+" has occurred (see pgproxy events)")
	switch e.Kind {
	case EventTrouble:
		text = w.problemText(e.Problem, e.Detail)
	case EventTroubleOver:
		text = w.resolved(e.Problem)
	default:
	}
	if e.Reason != "" {
		text += ": " + e.Reason
	}
	return text
}

// parseEvent is the inverse of eventText. It returns false if it does not recognize the text. It recognizes
// only some kinds of problems. Do not add more kinds, because Apply uses the result and must compute the same
// State as the released versions.
func (w wording) parseEvent(text string) (Event, bool) {
	for kind := range EventKind(len(eventForms)) {
		before, after, hasDetail := strings.Cut(w.event(kind), "%s")
		rest, ok := strings.CutPrefix(text, before)
		if !ok || before == "" {
			continue
		}
		detail := ""
		if hasDetail {
			if detail, rest, ok = cutDetail(rest, after); !ok {
				continue
			}
		}
		if reason, has := strings.CutPrefix(rest, ": "); has || rest == "" {
			return Event{Kind: kind, Detail: detail, Reason: reason}, true
		}
	}
	for _, kind := range []ProblemKind{
		ProblemLoginRefused, ProblemNotStreaming, ProblemWritesFail, ProblemCommitsWait, ProblemDiskFilling, ProblemArchiveFails,
		ProblemUnprepared, ProblemSlow,
	} {
		if text == w.resolved(kind) {
			return Event{Kind: EventTroubleOver, Problem: kind}, true
		}
	}
	if kind, detail, ok := w.parseProblem(text); ok {
		return Event{Kind: EventTrouble, Problem: kind, Detail: detail}, true
	}
	return Event{}, false
}

// parseProblem recognizes the texts of ProblemLoginRefused and ProblemNotStreaming. It returns false for any other text.
func (w wording) parseProblem(text string) (kind ProblemKind, detail string, ok bool) {
	for _, kind := range []ProblemKind{ProblemLoginRefused, ProblemNotStreaming} {
		before, after, _ := strings.Cut(w.problem(kind), "%s")
		if detail, ok := strings.CutPrefix(text, before); ok {
			return kind, strings.TrimSuffix(detail, after), true
		}
	}
	return ProblemUnknown, "", false
}

// cutDetail separates the detail at the start of s from the rest of an event's text. after is the fixed text
// that follows the detail. The detail ends at the first occurrence of after that is followed by ": " or by
// the end of s. The detail is never empty.
func cutDetail(s, after string) (detail, rest string, ok bool) {
	for i := 1; i <= len(s); i++ {
		if rest, ok = strings.CutPrefix(s[i:], after); !ok {
			continue
		}
		if rest == "" || strings.HasPrefix(rest, ": ") {
			return s[:i], rest, true
		}
	}
	return "", s, false
}
