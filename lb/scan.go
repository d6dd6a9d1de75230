package lb

import "cmp"

// scan looks for everything in a statement that keeps it from being a read.
// Its three reasons are kept apart because a hint lifts only the last two.
type scan struct {
	c   *Classifier
	cat *Catalog // nil: not loaded yet
	// queries: the statement evaluates expressions, so that a name before a
	// parenthesis is a call. False for utility statements.
	queries bool
	sampled bool // TABLESAMPLE was seen

	structure   string // it writes or locks, by its keywords or by what it calls
	doubt       string // the catalog or the fixed list says that its answer may differ
	unknown     string // the catalog does not say
	sideEffects bool   // a doubt is about something that it may write, lock or leave behind
	effects     Effect
}

// run scans a whole statement.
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

// keyword checks a word that may be a keyword.
func (s *scan) keyword(st statement, i int) {
	switch next := st.at(i + 1); st[i].text {
	case "into":
		s.structure = "INTO"
	case "insert", "update", "delete", "merge":
		s.structure = "a data-modifying keyword"
	case "for":
		if next.is("update") || next.is("no") || next.is("share") || next.is("key") {
			s.structure = "a locking clause"
		}
	case "tablesample":
		if !s.sampled && !st.has("repeatable") {
			s.doubt = "TABLESAMPLE without REPEATABLE"
		}
		s.sampled = true
	}
}

// name checks a word or a quoted identifier as the name of something.
func (s *scan) name(st statement, i int) {
	t := st[i]
	call, parenthesis := calls(st, i), st.at(i+1).self('(')
	if t.kind == kindWord && notFunction[t.text] && !parenthesis && !st.at(i-1).self('.') {
		return
	}
	if len(t.text) > maxName {
		s.structure = "an identifier of more than 63 bytes"
		return
	}
	if s.c.writes[t.text] {
		s.structure = "function " + t.text
	} else if s.c.reads[t.text] {
		return
	}
	if systemName(t.text) {
		s.doubt = t.text
	}
	if !call {
		if f := s.function(t.text); f.volatile && (f.argument && st.at(i-1).self('.') || parenthesis) {
			s.doubt, s.sideEffects = "function "+t.text, true
		}
		return
	}
	if effects, ok := differs(t.text); ok {
		s.doubt = "function " + t.text
		s.sideEffects = s.sideEffects || !quiet[t.text]
		if s.c.vouchedFor(t.text) {
			effects &^= EffectMayChangeState | EffectSurvivesReset
		}
		if effects != 0 {
			s.effects |= effects
			s.structure = s.doubt
		}
		return
	}
	s.call(t.text)
}

// call checks a call of a function that is not on the fixed list.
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
		s.doubt, s.sideEffects = "function "+name, true
	}
}

func (s *scan) function(name string) function {
	if s.cat == nil {
		return function{}
	}
	if s.cat.foreign && !ascii(name) {
		return function{volatile: true, argument: true}
	}
	f, _ := s.cat.function(name)
	return f
}

// addProof adds what the catalog proves of the names in the statement.
func (s *scan) addProof(proven *proof) {
	s.effects |= proven.facts.effects()
	s.sideEffects = s.sideEffects || proven.facts&factSideEffects != 0
	const session = factAsks | factComputes | factLeaves
	if proven.facts&(factPrimary|session) != 0 && s.doubt == "" {
		s.doubt = cmp.Or(proven.why, "what it reads or calls is not known")
	}
	if proven.facts&session != 0 && s.structure == "" { // no hint makes that a read
		s.structure = s.doubt
	}
}

// calls tells whether the identifier at i is the name of a function that is called,
// as far as that can be told from the text: when in doubt it is.
func calls(st statement, i int) bool {
	// A name that follows a call is an alias: f(1) t (a). The answer therefore alternates along a chain of such names.
	// Valid SQL has no long chains.
	const maxChain = 8
	for n := range maxChain {
		call, before := callsUnlessAlias(st, i)
		if before < 0 {
			return call == (n%2 == 0)
		}
		i = before
	}
	return true
}

// callsUnlessAlias is calls for one name. If the answer depends on whether the name directly before is a call, it returns the
// index of that name, else -1.
func callsUnlessAlias(st statement, i int) (call bool, before int) {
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
	case prev.is("as"), prev.is("tablesample"): // t AS a (x), TABLESAMPLE method (1)
		return false, -1
	case prev.is("ordinality"): // f() WITH ORDINALITY t (a, b)
		return !st.at(i - 2).is("with"), -1
	case prev.self(':') && st.at(i-2).self(':'): // x::type (2)
		return false, -1
	case prev.self(')') && prev.match >= 0: // (SELECT 1) t (a), f(1) t (a)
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

// label marks the names of common table expressions, which their columns may follow,
// and the target of INSERT.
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

// labelWith marks the names of the list behind WITH. Where the text is not such a
// list it stops: what is not marked is taken for a call.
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
