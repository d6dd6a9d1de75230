package lb

import "cmp"

// scan searches a statement for anything that requires the primary. It keeps three kinds of reason apart,
// because the comment hint pgproxy:standby overrides softReason and unknown, but not hardReason.
type scan struct {
	c   *Classifier
	cat *Catalog // nil if the catalog is not loaded
	// queries is true if the statement evaluates expressions, so that a name before a parenthesis is a
	// function call. It is false for utility statements.
	queries      bool
	sameSettings bool // see verdictAssuming
	sampled      bool // true if TABLESAMPLE has been seen

	hardReason string // why the statement may write, lock or change the session
	softReason string // why the result may differ between servers
	unknown    string // a called function that is not in the catalog
	// sideEffects is true if a called function may write, take locks or leave state behind, so that the
	// statement must not run twice.
	sideEffects bool
	effects     Effect
}

// run scans all tokens of st.
func (s *scan) run(st statement) {
	label(st)
	for i, t := range st {
		if t.kind == kindWord {
			s.keyword(st, i)
		}
		if t.ident() {
			s.name(st, i)
		}
	}
}

// keyword records a reason to run the statement on the primary if the word at i is a keyword that calls for
// it, such as INTO or the FOR of a locking clause.
func (s *scan) keyword(st statement, i int) {
	switch next := st.at(i + 1); st[i].text {
	case "into":
		s.hardReason = "INTO"
	case "insert", "update", "delete", "merge":
		s.hardReason = "a data-modifying keyword"
	case "for":
		if next.is("update") || next.is("no") || next.is("share") || next.is("key") {
			s.hardReason = "a locking clause"
		}
	case "tablesample":
		if !s.sampled && !st.has("repeatable") {
			s.softReason = "TABLESAMPLE without REPEATABLE"
		}
		s.sampled = true
	}
}

// name checks whether the identifier at i names a function or system object that requires the primary.
func (s *scan) name(st statement, i int) {
	t := st[i]
	call, parenthesis := isCall(st, i), st.at(i+1).self('(')
	if t.kind == kindWord && notFunction[t.text] && !parenthesis && !st.at(i-1).self('.') {
		return
	}
	if len(t.text) > maxName {
		s.hardReason = "an identifier of more than 63 bytes"
		return
	}
	if s.c.writeFunctions[t.text] {
		s.hardReason = "function " + t.text
	} else if s.c.readFunctions[t.text] && t.text != "set_config" { // a move to the primary would not repeat a read
		return
	}
	if systemName(t.text) {
		s.softReason = t.text
	}
	if !call {
		if f := s.function(t.text); f.volatile && (f.hasArguments && st.at(i-1).self('.') || parenthesis) {
			s.softReason, s.sideEffects = "function "+t.text, true
		}
		return
	}
	if effects, ok := serverDependent(t.text); ok && !(s.sameSettings && t.text == currentSetting) {
		s.softReason = "function " + t.text
		s.sideEffects = s.sideEffects || !sideEffectFreeFunctions[t.text]
		if s.c.declaredSessionNeutral(t.text) {
			effects &^= EffectMayChangeState | EffectSurvivesReset
		}
		if effects != 0 {
			s.effects |= effects
			s.hardReason = s.softReason
		}
		return
	}
	s.call(t.text)
}

// call checks the catalog for a called function whose name alone does not require the primary. It records
// whether the function is volatile or unknown.
func (s *scan) call(name string) {
	if s.cat == nil {
		if s.queries {
			s.unknown = "function " + name
		}
		return
	}
	f, ok := s.cat.function(name)
	switch {
	case !ok || !ascii(name):
		if s.queries {
			s.unknown = "function " + name
		}
	case f.volatile:
		s.softReason, s.sideEffects = "function "+name, true
	}
}

func (s *scan) function(name string) function {
	if s.cat == nil {
		return function{}
	}
	if s.cat.nonASCIIVolatile && !ascii(name) {
		return function{volatile: true, hasArguments: true}
	}
	f, _ := s.cat.function(name)
	return f
}

// addProof merges the result of the catalog analysis into s. It adds the statement's effects and any reason
// why the statement must run on the primary.
func (s *scan) addProof(proven *proof) {
	s.effects |= proven.facts.effects()
	s.sideEffects = s.sideEffects || proven.facts&factSideEffects != 0
	const session = factAsks | factUnqueryable | factSurvivesReset
	if (proven.facts&(factPrimary|session) != 0 || proven.facts&factCustomSetting != 0 && !s.sameSettings) && s.softReason == "" {
		s.softReason = cmp.Or(proven.why, "reads or calls an object that could not be analyzed")
	}
	// A statement that changes the session must run on the primary even if it has the pgproxy:standby hint.
	if proven.facts&session != 0 && s.hardReason == "" {
		s.hardReason = s.softReason
	}
}

// isCall reports whether the identifier at i is the name in a function call. If the tokens are ambiguous, it
// returns true.
func isCall(st statement, i int) bool {
	// A name that directly follows a function call is an alias, like t in f(1) t (a). In a chain of such
	// names, calls and aliases therefore alternate. Valid SQL has no long chains, so the search is limited.
	const maxChain = 8
	for n := range maxChain {
		call, before := isCallUnlessAlias(st, i)
		if before < 0 {
			return call == (n%2 == 0)
		}
		i = before
	}
	return true
}

// isCallUnlessAlias reports whether the identifier at i looks like a function call. If it would be an alias
// in case the preceding name is itself a call, before is the index of that name. Otherwise before is -1 and
// the result is final.
func isCallUnlessAlias(st statement, i int) (call bool, before int) {
	t, prev := st[i], st.at(i-1)
	if !st.at(i+1).self('(') || t.label {
		return false, -1
	}
	if prev.self('.') {
		return true, -1
	}
	if t.kind == kindWord {
		if notFunction[t.text] {
			return false, -1
		}
		if after, ok := notFunctionAfter[t.text]; ok && (after == nil || after[prev.text]) {
			return false, -1
		}
		if (t.text == "cube" || t.text == "rollup") && (prev.is("by") || prev.is("distinct") || prev.self(',')) {
			return false, -1
		}
	}
	switch {
	case prev.is("as"), prev.is("tablesample"): // as in t AS a (x) or TABLESAMPLE method (1)
		return false, -1
	case prev.is("ordinality"): // an alias, as in f() WITH ORDINALITY t (a, b)
		return !st.at(i - 2).is("with"), -1
	case prev.self(':') && st.at(i-2).self(':'): // a type modifier, as in x::type (2)
		return false, -1
	case prev.self(')') && prev.match >= 0: // possibly an alias, as in (SELECT 1) t (a) or f(1) t (a)
		j := prev.match
		first := st.at(j + 1)
		if first.is("select") || first.is("values") || first.is("with") || first.is("table") {
			return false, -1
		}
		if st.at(j - 1).ident() {
			return true, j - 1
		}
	}
	return true, -1
}

// label marks the names of common table expressions and the targets of INTO. A parenthesis after such a name
// is a column list and not a function call.
func label(st statement) {
	for i, t := range st {
		switch {
		case t.is("with"):
			labelWith(st, i+1)
		case t.is("into") && st.at(i+1).ident():
			j := i + 1
			for st.at(j+1).self('.') && st.at(j+2).ident() {
				j += 2
			}
			st[j].label = true
		}
	}
}

// labelWith marks the names of the common table expressions in the WITH list that starts at i. It stops at
// unexpected syntax. An unmarked name before a parenthesis is treated as a function call.
func labelWith(st statement, i int) {
	if st.at(i).is("recursive") && st.at(i+1).ident() && !st.at(i+1).is("as") {
		i++
	}
	for st.at(i).ident() {
		name := i
		i++
		if st.at(i).self('(') {
			if st[i].match < 0 {
				return
			}
			i = st[i].match + 1
		}
		if !st.at(i).is("as") {
			return
		}
		i++
		if st.at(i).is("not") {
			i++
		}
		if st.at(i).is("materialized") {
			i++
		}
		if !st.at(i).self('(') || st[i].match < 0 {
			return
		}
		st[name].label = true
		i = st[i].match + 1
		if !st.at(i).self(',') {
			return
		}
		i++
	}
}
