package cli

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
)

// Status is the result of the status command. It is exported for the status page.
type Status = clusterStatus

// Text returns the output of the status command.
func (s clusterStatus) Text(now time.Time) string { return statusText(s, view{now: now}) }

// Problem is one problem or note line of the status output.
type Problem struct {
	Kind  string     `json:"kind"`
	Text  string     `json:"text"`
	Fact  string     `json:"fact"` // beginning of Text, without the evidence and the advice
	Node  string     `json:"node,omitempty"`
	Since *time.Time `json:"since"` // null if the start time is unknown
}

// Problems returns the problem lines and the note lines of the status output. Notes need no operator action.
func (s clusterStatus) Problems() (problems, notes []Problem) {
	lines := func(all []statusProblem) []Problem {
		lines := []Problem{}
		for _, t := range all {
			p := Problem{Kind: t.Kind, Text: cleantext.Name(t.String()), Fact: cleantext.Name(t.fact()), Node: t.Node}
			if !t.since.IsZero() {
				p.Since = &t.since
			}
			lines = append(lines, p)
		}
		return lines
	}
	return lines(s.Trouble), lines(s.Notes)
}
