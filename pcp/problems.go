package pcp

import (
	"cmp"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Problem is a lasting condition of the cluster. It needs an operator's attention unless Note is true.
type Problem struct {
	Kind   string    `json:"kind"`             // name of a cluster.ProblemKind
	Node   string    `json:"node,omitempty"`   // affected server, if any
	Member string    `json:"member,omitempty"` // affected member, if any
	Since  time.Time `json:"since"`
	Text   string    `json:"text"`
	Note   bool      `json:"note,omitempty"` // true if no operator action is needed yet
}

func problems(found []cluster.Problem, now time.Time) []Problem {
	all := []Problem{}
	for _, p := range found {
		all = append(all, Problem{Kind: p.Kind.String(), Node: p.Backend, Member: p.Member, Since: p.Since, Text: Brief(p.Text()), Note: p.Note(now)})
	}
	return all
}

// Summary describes the cluster in one line: the primary, a running operation, and the most severe problem.
// If this member has no majority, it describes that instead.
func (d *Deps) Summary(now time.Time) string {
	if cut := d.cutOff(); cut != nil {
		return cut.Error()
	}
	s := d.Cluster.State()
	text := "no primary"
	if b := s.Backend(s.Primary); b != nil && b.Status == cluster.StatusUp {
		text = "primary " + s.Primary
	} else if d.ServesOnlyReads() {
		text = "standby cluster"
	}
	if o := s.Operation; o != nil {
		text += ", " + o.Kind.String() + " from " + o.Old + " in progress"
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
