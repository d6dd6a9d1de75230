package pcp

import (
	"cmp"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Problem is something that is wrong and lasts, or a note of what only may be.
type Problem struct {
	Kind   string    `json:"kind"`             // of cluster.ProblemKind
	Node   string    `json:"node,omitempty"`   // the server that has it
	Member string    `json:"member,omitempty"` // or the member
	Since  time.Time `json:"since"`
	Text   string    `json:"text"`
	Note   bool      `json:"note,omitempty"` // it needs nobody, or not yet
}

func problems(found []cluster.Problem, now time.Time) []Problem {
	all := []Problem{}
	for _, p := range found {
		all = append(all, Problem{Kind: p.Kind.String(), Node: p.Backend, Member: p.Member, Since: p.Since, Text: Brief(p.Text()), Note: p.Note(now)})
	}
	return all
}

// Summary says in one line how the cluster is: for whom the member waits, else what is wrong first of all, else who is the primary.
func (d *Deps) Summary(now time.Time) string {
	if cut := d.cutOff(); cut != nil {
		return cut.Error()
	}
	s := d.Cluster.State()
	text := "no primary"
	if b := s.Backend(s.Primary); b != nil && b.Status == cluster.StatusUp {
		text = "primary " + s.Primary
	}
	if o := s.Operation; o != nil {
		text += ", " + o.Kind.String() + " from " + o.Old + " under way"
	}
	var worst *cluster.Problem
	for _, p := range s.Standing() {
		if !p.Note(now) && (worst == nil || p.Kind < worst.Kind) {
			worst = &p
		}
	}
	if worst != nil {
		text += "; " + strings.TrimPrefix(cmp.Or(worst.Backend, worst.Member)+": ", ": ") + Brief(worst.Text())
	}
	return oneLine(text)
}
