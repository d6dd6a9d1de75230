package lb

import (
	"bytes"
	"iter"
	"slices"
)

// Step is one statement of a text of several that changes what follows the session to its other
// connections.
type Step struct {
	// Effects is EffectSet, perhaps with EffectToDefault, EffectResetAll, EffectListen for LISTEN, or
	// EffectUnpin for UNLISTEN.
	Effects  Effect
	Settings []string // the folded names of those that an EffectSet changes
	Name     string   // of the channel, as in Verdict
	SQL      []byte   // the statement alone, a part of the text
}

// Steps returns those statements in their order. It is for texts whose verdict has Steps, and must be
// called for each of them, since texts that share a verdict set different values. Such a text is cut in
// the same places whatever the session's LexSettings are.
func Steps(sql []byte) (steps []Step) {
	for st, text := range cut(sql) {
		if step, ok := stepOf(st); ok {
			step.SQL = text
			steps = append(steps, step)
		}
	}
	return steps
}

// cut yields the statements of a text, each with its part of the text.
func cut(sql []byte) iter.Seq2[statement, []byte] {
	return func(yield func(statement, []byte) bool) {
		l := lexer{s: sql, scs: true, splits: true}
		l.run()
		ts := tokens(string(l.out)+";", countTokens(l.out)+1)
		from := 0 // where the statement starts in sql
		for _, end := range append(l.semicolons, len(sql)) {
			n := slices.IndexFunc(ts, func(t token) bool { return t.self(';') })
			if !yield(paired(ts[:n]), bytes.TrimSpace(sql[from:end])) {
				return
			}
			ts, from = ts[n+1:], end+1
		}
	}
}

// stepOf returns false for a statement that is none of these.
func stepOf(st statement) (Step, bool) {
	p := classification{c: &Classifier{}}
	switch first := st.at(0); {
	case !st.balanced(): // a syntax error
	case first.is("set"):
		p.set(st)
	case first.is("reset"):
		p.reset(st)
	case first.is("listen"):
		return Step{Effects: EffectListen, Name: channel(st)}, true
	case first.is("unlisten"):
		return Step{Effects: EffectUnpin, Name: channel(st)}, true
	}
	const changes = EffectSet | EffectResetAll
	return Step{Effects: p.effects & (changes | EffectToDefault), Settings: p.settings}, p.effects&changes != 0
}

// channel returns the name in a LISTEN or UNLISTEN, "*" for all; "" where the server may take another one: it folds a
// word beyond ASCII by the rules of its encoding.
func channel(st statement) string {
	switch t := st.at(1); {
	case len(st) != 2:
	case t.self('*'):
		return "*"
	case t.kind == kindQuoted, t.kind == kindWord && ascii(t.text):
		return t.name()
	}
	return ""
}

// apart are the effects that keep Steps from telling what a text of several statements does to its
// session. Without them the statements succeed or fail together, in a transaction of their own or in the
// client's.
const apart = EffectBegin | EffectEnd | EffectSavepoint | // a part of them may be undone
	EffectPrepare | EffectDeallocate | EffectExecute | // names stay as they are when the others are undone
	EffectDiscardAll | EffectSetConfig | EffectUnknownInSession

// steps tells whether Steps tells what the statements do.
func (v *Verdict) steps(statements []statement, flags byte) bool {
	const told = EffectSet | EffectResetAll | EffectListen | EffectUnpin
	return len(statements) > 1 && flags&unsure == 0 && v.Effects&told != 0 && v.Effects&apart == 0 &&
		!slices.ContainsFunc(statements, func(st statement) bool { // whose semicolons do not end it
			return slices.ContainsFunc(st, func(t token) bool { return t.self(';') })
		})
}
