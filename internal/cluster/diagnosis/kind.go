package diagnosis

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/public"
)

// Kind describes one kind of finding.
type Kind struct {
	Name     string // stable name in JSON, metrics and events
	Severity Severity
	// Text describes a finding, with %s for its detail. It is empty for a cluster.ProblemKind, whose text
	// package cluster also needs for events.
	Text string
	// Public returns the part of a detail that unauthenticated readers may see. If it is nil, the detail is
	// hidden, unless the rule supplies a public text.
	Public func(detail string) string

	Meaning, Remedy string // Markdown for the table in docs/problems.md
	Alert           Alert
}

// Severity says whether the findings of a kind need an operator.
type Severity uint8

const (
	// Problem needs an operator. All outputs show it.
	Problem Severity = iota
	// Note needs no action yet. Only status, the status page and the metrics show it.
	Note
	// Reminder is for an operator's command that has disabled something. It is a note until the command has been in
	// effect for longer than expected, and then a problem.
	Reminder
)

// Alert is the Prometheus alert for a kind. If it is zero, a problem fires PgproxyNeedsAttention, and a note
// fires nothing.
type Alert struct {
	Level   string // value of the label severity
	For     string // how long the finding must last, as a Prometheus duration; empty to fire at once
	Summary string // $backend and $member stand for the labels
}

// unchanged is the public form of a detail that a rule composes only from fixed phrases, names and addresses.
func unchanged(detail string) string { return detail }

// rank returns the position of a kind in Kinds. It returns -1 for cluster.ProblemUnknown.
func rank(name string) int {
	return slices.IndexFunc(Kinds, func(k Kind) bool { return k.Name == name })
}

// kindOf returns the row of a kind. Only cluster.ProblemUnknown has none: the first releases recorded their problems
// as texts without a kind.
func kindOf(name string) Kind {
	if i := rank(name); i >= 0 {
		return Kinds[i]
	}
	return Kind{Name: name, Text: "%s", Public: public.Text}
}

// text returns the description of a finding with the given detail.
func (k Kind) text(detail string) string {
	p := cluster.Problem{Detail: detail}
	if p.Kind.UnmarshalText([]byte(k.Name)) == nil {
		return p.Text()
	}
	return cause.Fill(k.Text, detail, cause.HiddenProblem(k.Name))
}

// publicDetail returns the public form of a detail. An empty detail stays empty.
func (k Kind) publicDetail(detail string) string {
	switch {
	case detail == "":
		return ""
	case k.Public == nil:
		return public.Hidden
	}
	return k.Public(detail)
}

// PublicState returns the part of s that unauthenticated readers may see.
func PublicState(s *cluster.State) *cluster.State {
	return public.State(s, func(kind cluster.ProblemKind, detail string) string {
		return kindOf(kind.String()).publicDetail(detail)
	})
}
