package lb

import (
	"bytes"
	"slices"
)

// Texts are classified on an event loop, while other clients wait. A budget therefore bounds the work for one text.
// Most passes look at each token a fixed number of times, so the limit on tokens bounds them. A search that may pass
// the same tokens again and again must call spend. test/work checks that the total is linear.
const (
	// maxTokens bounds the tokens of a text, including those of the texts that it runs by DO and EXECUTE. A list of
	// constants counts as one token.
	maxTokens = 1 << 17
	// Searches may take baseSteps, and stepsPerByte for each byte of the fingerprint.
	baseSteps    = 1 << 10
	stepsPerByte = 8
	// maxVisits bounds the nodes of the catalog that the statements of one text visit. It is checked between
	// statements, so that a single statement is classified however large the catalog is.
	maxVisits = 1 << 19
)

// budget is the work that is left for one text.
type budget struct {
	tokens, steps, visits int
	exceeded              bool
}

// newBudget returns the budget for a fingerprint or a source of that many bytes.
func newBudget(size int) *budget {
	return &budget{tokens: maxTokens, steps: baseSteps + stepsPerByte*size, visits: maxVisits}
}

// spend counts the steps of a search. It returns false if the budget is exceeded.
func (b *budget) spend(steps int) bool {
	b.steps -= steps
	b.exceeded = b.exceeded || b.steps < 0
	return !b.exceeded
}

// decode returns the tokens of a fingerprint without its flags. It returns nil if they exceed the budget.
func (b *budget) decode(fingerprint []byte) []token {
	n := countTokens(fingerprint)
	b.tokens -= n
	if b.exceeded = b.exceeded || b.tokens < 0; b.exceeded {
		return nil
	}
	return tokens(string(fingerprint), n)
}

// unread returns the verdict on a text that has exceeded its budget.
func unread(cat *Catalog, fingerprint []byte, flags byte) Verdict {
	v := Verdict{Why: "too complex to classify", Statements: 2, Unread: true, Asks: true}
	if cat != nil {
		v.AskedSettings = cat.ChangedSettings()
	}
	word := func(w string) []byte { return append([]byte{tagWord}, w...) }
	starts := func(w string) bool { return bytes.HasPrefix(fingerprint, word(w)) }
	has := func(w string) bool { return bytes.Contains(fingerprint, word(w)) }
	// The server can be asked what a large INSERT and the like has left in the session. It cannot be asked about
	// other statements, such as PREPARE.
	plain := flags&unsure == 0 && cat != nil && !bytes.Contains(bytes.TrimRight(fingerprint, ";"), []byte(";")) &&
		!bytes.Contains(fingerprint, []byte("set_config")) &&
		slices.ContainsFunc([]string{"select", "with", "values", "insert", "update", "delete", "merge"}, starts)
	if !plain {
		v.Effects = EffectMayChangeState | EffectSurvivesReset | EffectUnknownInSession
		v.Writes.Shared = true
		if starts("do") || slices.ContainsFunc([]string{"create", "alter", "drop"}, has) {
			v.Effects |= EffectDDL
		}
	}
	return v
}
