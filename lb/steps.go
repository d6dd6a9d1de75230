package lb

import (
	"bytes"
	"iter"
	"slices"
)

// Step is a statement, within a multi-statement query string, that changes the session's settings or LISTEN
// channels. These changes must be carried over to the session's other server connections.
type Step struct {
	// Effects is one of EffectSet (possibly with EffectToDefault), EffectResetAll, EffectListen for LISTEN,
	// and EffectUnpin for UNLISTEN.
	Effects  Effect
	Settings []string // lower-case names of the changed settings, for EffectSet
	Name     string   // channel name, as in Verdict.Name
	SQL      []byte   // the part of the query string that holds this statement
}

// Steps returns the statements in sql that change settings or LISTEN channels, in order. Call it for every
// query string whose verdict has Steps set, because query strings that share a verdict can set different
// values. Such a query string splits in the same way under all LexSettings.
func Steps(sql []byte) (steps []Step) {
	for st, text := range splitQuery(sql) {
		if step, ok := stepOf(st); ok {
			step.SQL = text
			steps = append(steps, step)
		}
	}
	return steps
}

// splitQuery yields the tokens and the source text of each statement in sql.
func splitQuery(sql []byte) iter.Seq2[statement, []byte] {
	return func(yield func(statement, []byte) bool) {
		l := lexer{s: sql, scs: true, recordOffsets: true}
		l.run()
		ts := tokens(string(l.out)+";", countTokens(l.out)+1)
		from := 0 // offset of the current statement in sql
		for _, end := range append(l.semicolons, len(sql)) {
			n := slices.IndexFunc(ts, func(t token) bool { return t.self(';') })
			if !yield(paired(ts[:n]), bytes.TrimSpace(sql[from:end])) {
				return
			}
			ts, from = ts[n+1:], end+1
		}
	}
}

// stepOf returns the Step for st. It returns false if st changes neither a session setting nor a LISTEN
// channel.
func stepOf(st statement) (Step, bool) {
	p := classification{c: &Classifier{}}
	switch first := st.at(0); {
	case !st.balanced(): // syntax error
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

// channel returns the channel name in a LISTEN or UNLISTEN statement, or "*" for all channels. It returns ""
// if the name is uncertain. For example, the server converts an unquoted non-ASCII name to lower case
// according to its encoding.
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

// effectsPreventingSteps are the effects with which a multi-statement query string cannot be described as a
// list of session changes (see Steps). Without them, the statements succeed or fail together, either in an
// implicit transaction or in the client's. With transaction control or savepoints, a rollback may undo only
// some of the statements.
const effectsPreventingSteps = EffectBegin | EffectEnd | EffectSavepoint |
	EffectPrepare | EffectDeallocate | EffectExecute | // prepared statements are not affected by a rollback
	EffectDiscardAll | EffectSetConfig | EffectUnknownInSession

// hasSteps reports whether the query string has several statements and Steps can extract all their session
// changes.
func (v *Verdict) hasSteps(statements []statement, flags byte) bool {
	const told = EffectSet | EffectResetAll | EffectListen | EffectUnpin
	return len(statements) > 1 && flags&unreliableTokenFlags == 0 && v.Effects&told != 0 && v.Effects&effectsPreventingSteps == 0 &&
		// Steps splits at every semicolon, so it cannot handle a statement that contains one, such as CREATE
		// RULE.
		!slices.ContainsFunc(statements, func(st statement) bool {
			return slices.ContainsFunc(st, func(t token) bool { return t.self(';') })
		})
}
