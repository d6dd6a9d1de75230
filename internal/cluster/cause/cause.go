// Package cause describes why a primary was replaced or clients could not write. A cause is a code with typed
// fields. Decisions read the code, and every text is rendered from the code and the fields.
//
// From format level 9, the cluster state stores a Cause instead of its text. Below that level it stores
// Cause.Sentence, and Of recovers the code. The package does no I/O and reads no clock.
package cause

import (
	"cmp"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Cause is a code with the fields that its text needs. It is immutable. A nil Cause means that there is none, and
// every method accepts nil. A new field needs a new format level.
type Cause struct {
	Code Code `json:"code"`

	// These fields are shown without authentication. Fill them only with numbers and with names from the
	// configuration or the cluster state.
	Backend   string        `json:"backend,omitempty"`
	Primary   string        `json:"primary,omitempty"`
	Standby   string        `json:"standby,omitempty"`
	Member    string        `json:"member,omitempty"`
	Members   []string      `json:"members,omitempty"`
	Address   string        `json:"address,omitempty"`   // virtual IP
	Operation string        `json:"operation,omitempty"` // "failover" or "switchover"
	Operator  string        `json:"operator,omitempty"`  // the exception: without authentication, it is "an operator"
	Duration  time.Duration `json:"duration,omitempty"`
	Timeline  uint32        `json:"timeline,omitempty"`
	SQLState  string        `json:"sqlstate,omitempty"`

	// These fields may contain anything, so only operators see them in full.
	Errors []string `json:"errors,omitempty"` // errors of servers and drivers that only add detail
	Error  string   `json:"error,omitempty"`  // an error that is part of the sentence
	Quote  string   `json:"quote,omitempty"`  // a text without a code, for example from a member's report

	Inner *Cause `json:"inner,omitempty"` // the cause that this one wraps
	Next  *Cause `json:"next,omitempty"`  // the second cause of Both
}

// Hidden replaces text that only operators may read.
const Hidden = "(see pgproxy status)"

// Fill puts a detail in place of %s in the text of a problem or an event. Hidden cannot stand for a part of a sentence, so
// Fill returns instead if that would happen.
func Fill(text, detail, instead string) string {
	before, after, ok := strings.Cut(text, "%s")
	switch {
	case !ok:
		return text
	case detail != Hidden, strings.HasSuffix(before, ": "):
		return before + detail + after
	case strings.HasSuffix(before, " (") && after == ")":
		return strings.TrimSuffix(before, " (")
	}
	return instead
}

// HiddenProblem is the last argument of Fill for a kind of problem.
func HiddenProblem(kind string) string {
	return "there is a problem of the kind " + cmp.Or(kind, "unknown") + " " + Hidden
}

// Quote returns a Cause for a text that has no code, or nil if the text is empty.
func Quote(text string) *Cause {
	if text == "" {
		return nil
	}
	return &Cause{Code: Quoted, Quote: text}
}

// Is reports whether c has one of the codes. It ignores the causes that c wraps.
func (c *Cause) Is(codes ...Code) bool { return c != nil && slices.Contains(codes, c.Code) }

// Equal reports whether c and other have the same code and fields.
func (c *Cause) Equal(other *Cause) bool { return reflect.DeepEqual(c, other) }

// WithoutErrors returns a copy of c without the errors of servers and drivers.
func (c *Cause) WithoutErrors() *Cause {
	if c == nil {
		return nil
	}
	short := *c
	short.Errors, short.Error, short.Inner, short.Next = nil, "", c.Inner.WithoutErrors(), c.Next.WithoutErrors()
	return &short
}

// TextSize returns the number of bytes in the fields that may contain anything, including those of the wrapped causes.
func (c *Cause) TextSize() int {
	if c == nil {
		return 0
	}
	size := len(c.Error) + len(c.Quote) + c.Inner.TextSize() + c.Next.TextSize()
	for _, text := range c.Errors {
		size += len(text)
	}
	return size
}

// String returns the text for operators, or "" if c is nil.
func (c *Cause) String() string { return c.render(Wording, sentences) }

// Or returns the operator's text for an entry of the cluster state, which has either c or a stored text.
func (c *Cause) Or(text string) string {
	if known := Of(c, text); c != nil || known.Is(LastSQLState) { // older releases explain no SQLSTATE
		return known.String()
	}
	return text
}

// render fills the fields into the code's text, which it takes from preferred if that has one.
func (c *Cause) render(preferred, others map[Code]string) string {
	if c == nil {
		return ""
	}
	text, rest := "", cmp.Or(preferred[c.Code], others[c.Code], string(c.Code))
	for rest != "" {
		var fixed, name string
		fixed, rest, _ = strings.Cut(rest, "{")
		name, rest, _ = strings.Cut(rest, "}")
		value := c.field(name, func(inner *Cause) string { return inner.render(preferred, others) })
		switch {
		case value == Hidden && fixed != "":
			fixed = strings.TrimSuffix(strings.TrimRight(fixed, ":; "), ", and") + " "
		case value == "" && name == "error":
			fixed = strings.TrimRight(fixed, ":; ")
		}
		text += fixed + value
	}
	return text
}

// field returns the text for a name that stands in braces.
func (c *Cause) field(name string, render func(*Cause) string) string {
	switch name {
	case "backend":
		return c.Backend
	case "primary":
		return c.Primary
	case "standby":
		return c.Standby
	case "member":
		return c.Member
	case "members":
		return strings.Join(c.Members, ", ")
	case "members and":
		return strings.Join(c.Members, " and ")
	case "address":
		return c.Address
	case "operation":
		return c.Operation
	case "operator":
		return c.Operator
	case "duration":
		return c.Duration.String()
	case "timeline":
		return strconv.FormatUint(uint64(c.Timeline), 10)
	case "sqlstate":
		return c.SQLState
	case "condition":
		return cmp.Or(conditions[c.SQLState], conditions[c.SQLState[:min(2, len(c.SQLState))]], render(&Cause{Code: Unknown}))
	case "errors":
		if len(c.Errors) > 0 {
			return " (" + strings.Join(c.Errors, "; ") + ")"
		}
	case "error":
		return c.Error
	case "quote":
		return c.Quote
	case "inner":
		return render(c.Inner)
	case "next":
		return render(c.Next)
	}
	return ""
}
