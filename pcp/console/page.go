package console

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/pcp"
)

// Status is the result of the status command. It is exported for the status page.
type Status = clusterStatus

// ReadStatus runs the same queries as the status command.
func ReadStatus(ctx context.Context, client *pcp.Client) (Status, error) {
	return readStatus(ctx, client)
}

// Text returns the output of the status command.
func (s clusterStatus) Text(now time.Time) string { return statusText(s, view{now: now}) }

// Problem is one problem or note line of the status output.
type Problem struct {
	Kind  string     `json:"kind"`
	Text  string     `json:"text"`
	Node  string     `json:"node,omitempty"`
	Since *time.Time `json:"since"` // null if the start time is unknown
}

// Problems returns the problem lines and the note lines of the status output. Notes need no operator action.
func (s clusterStatus) Problems() (problems, notes []Problem) {
	since := make(map[[2]string]*time.Time)
	for i := range s.Watchdog.Problems {
		p := &s.Watchdog.Problems[i]
		since[[2]string{p.Node + p.Member, p.Text}] = &p.Since
	}
	for i := range s.Nodes {
		if n := &s.Nodes[i]; n.Status != "up" {
			since[[2]string{n.Name}] = &n.Since
		}
	}
	lines := func(all []statusProblem) []Problem {
		lines := []Problem{}
		for _, t := range all {
			p := Problem{Kind: t.Kind, Text: printable(pcp.Brief(t.String())), Node: t.Node, Since: since[[2]string{t.Node + t.Member, t.Reason}]}
			if p.Since == nil {
				p.Since = since[[2]string{t.Node}]
			}
			lines = append(lines, p)
		}
		return lines
	}
	return lines(s.Trouble), lines(s.Notes)
}

// Kinds returns all problems and notes, each with its kind label for the pgproxy_problem metric.
func (s clusterStatus) Kinds() (all []pcp.Problem) {
	for i, t := range slices.Concat(s.Trouble, s.Notes) {
		all = append(all, pcp.Problem{Kind: cmp.Or(t.problem, t.Kind), Node: t.Node, Member: t.Member, Text: t.Reason, Note: i >= len(s.Trouble)})
	}
	return all
}
