package lb

import (
	"bytes"
	"slices"
)

// Classification runs on an event loop while other clients wait, so a budget limits the work for one query
// string. Most passes visit each token a fixed number of times and are covered by the limit on tokens. A
// search that may visit the same tokens repeatedly must call budget.spend. The tests in test/work check that
// the total work is linear.
const (
	// maxTokens limits the tokens in a query string, including the code that it runs with DO and EXECUTE. A
	// list of constants counts as one token.
	maxTokens = 1 << 17
	// Searches may use baseSteps steps, plus stepsPerByte for each byte of the fingerprint.
	baseSteps    = 1 << 10
	stepsPerByte = 8
	// maxVisits limits the catalog nodes visited for all statements of one query string. It is checked
	// between statements, so a single statement is always classified, however large the catalog is.
	maxVisits = 1 << 19
)

// budget is the amount of work that may still be spent on one query string.
type budget struct {
	tokens, steps, visits int
	exceeded              bool
}

// newBudget returns the budget for a fingerprint or routine source of size bytes.
func newBudget(size int) *budget {
	return &budget{tokens: maxTokens, steps: baseSteps + stepsPerByte*size, visits: maxVisits}
}

// spend deducts the steps of a search from the budget. It returns false if the budget is exceeded.
func (b *budget) spend(steps int) bool {
	b.steps -= steps
	b.exceeded = b.exceeded || b.steps < 0
	return !b.exceeded
}

// decode returns the tokens of a fingerprint whose flags byte has been removed. It returns nil if they exceed
// the budget.
func (b *budget) decode(fingerprint []byte) []token {
	n := countTokens(fingerprint)
	b.tokens -= n
	if b.exceeded = b.exceeded || b.tokens < 0; b.exceeded {
		return nil
	}
	return tokens(string(fingerprint), n)
}

// unclassifiedVerdict returns a conservative verdict for a query string that has exceeded its budget.
func unclassifiedVerdict(cat *Catalog, fingerprint []byte, flags byte) Verdict {
	v := Verdict{Why: "too complex to classify", Statements: 2, Unread: true, Asks: true, MayLock: true}
	if cat != nil {
		v.AskedSettings = cat.ChangedSettings()
	}
	word := func(w string) []byte { return append([]byte{tagWord}, w...) }
	starts := func(w string) bool { return bytes.HasPrefix(fingerprint, word(w)) }
	has := func(w string) bool { return bytes.Contains(fingerprint, word(w)) }
	// After a single query or DML statement, such as a large INSERT, the server can be queried for the
	// session state that it left. This does not work for other statements, such as PREPARE.
	plain := flags&unreliableTokenFlags == 0 && cat != nil && !bytes.Contains(bytes.TrimRight(fingerprint, ";"), []byte(";")) &&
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
