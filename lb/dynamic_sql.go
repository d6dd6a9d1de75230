package lb

import "strings"

// placeholder replaces the parts of a dynamic SQL string that are computed at run time. The lexer accepts
// this byte in an identifier, but it is not expected in real names.
const placeholder = "\xff"

// readExecute analyzes a PL/pgSQL EXECUTE whose string expression starts at token i.
func (b *body) readExecute(i int) {
	end := i
	for depth := 0; end < len(b.ts); end++ {
		t := b.ts[end]
		if t.self('(') {
			depth++
		} else if t.self(')') {
			depth--
		}
		if t.self(';') || depth < 0 || depth == 0 && (t.is("into") || t.is("using") || t.is("loop")) {
			break
		}
	}
	b.readDynamicSQL(b.ts[i:end], 0)
}

// readDynamicSQL analyzes the SQL that the string expression e produces. followed is the number of variables
// that were traced to reach e.
func (b *body) readDynamicSQL(e statement, followed int) {
	for b.budget.spend(len(e)) && len(e) > 1 && e[0].self('(') && e[0].match >= 0 && e[len(e)-1].self(')') && b.ts[e[0].match].self(')') && len(e.parenthesized()) == len(e)-1 {
		e = e[1 : len(e)-1]
	}
	if len(e) == 1 && e[0].ident() {
		b.readAssignments(e[0].text, followed)
		return
	}
	text := b.buildString(e)
	if !b.budget.spend(len(text)) {
		return
	}
	if first := strings.TrimSpace(text); first == "" || strings.HasPrefix(first, placeholder) {
		if len(e) > 2 && e[0].ident() && e[1].self('|') { // a variable with something appended, as in: sql || ' more'
			b.u.facts |= factsAnyTable
			b.readAssignments(e[0].text, followed)
			return
		}
		b.u.facts |= factsAnything
		return
	}
	if strings.Contains(text, placeholder) {
		b.u.facts |= factsAnyTable
	}
	b.readNested(text, "sql")
}

// readAssignments handles EXECUTE of a variable by analyzing every expression that is assigned to the
// variable. If there is no assignment, as for a parameter, the routine is assumed to do anything.
func (b *body) readAssignments(name string, followed int) {
	const maxFollowed = 100 // limits the recursion depth
	// The assignments may not show every value, because the variable may be a parameter that is assigned on
	// only some code paths. The SQL is therefore not proven to stay read-only.
	b.u.facts |= factEscapesReadOnly
	if followed == maxFollowed {
		b.u.facts |= factsAnything
		return
	}
	if b.mentions == nil {
		b.mentions = mentionsIn(b.ts)
	}
	mentions := b.mentions[name]
	if mentions == nil { // this variable has already been analyzed
		return
	}
	delete(b.mentions, name)
	found := false
	for _, m := range mentions {
		if b.budget.exceeded {
			return
		}
		i, from, declared := m.at, m.at+1, m.declares
		for declared && from < len(b.ts) && !b.ts[from].is("default") && !b.ts[from].self(':') && !b.ts[from].self('=') && !b.ts[from].self(';') {
			from++ // skip the variable's type
		}
		b.budget.spend(from - i)
		switch {
		case b.ts.at(from).self(':') && b.ts.at(from+1).self('='):
			from += 2
		case b.ts.at(from).self('=') && (b.startsStatement(i) || declared), b.ts.at(from).is("default"):
			from++
		case b.assignedByQuery(i):
			b.u.facts |= factsAnything
			return
		default:
			continue
		}
		found = true
		b.readDynamicSQL(b.ts[from:b.statementEnd(from)], followed+1)
	}
	if !found {
		b.u.facts |= factsAnything
	}
}

// mention is one occurrence of a name in a routine's source code.
type mention struct {
	at       int
	declares bool // true if this occurrence declares the variable
}

// mentionsIn returns the occurrences of all unqualified names in ts.
func mentionsIn(ts statement) map[string][]mention {
	all := make(map[string][]mention)
	declaring := false // true between DECLARE and BEGIN
	for i, t := range ts {
		if prev := ts.at(i - 1); t.ident() && !prev.self('.') {
			all[t.text] = append(all[t.text], mention{at: i, declares: prev.is("declare") || declaring && prev.self(';')})
		}
		declaring = t.is("declare") || declaring && !t.is("begin")
	}
	return all
}

// assignedByQuery reports whether the variable at i receives its value from a query or loop, as in INTO a, b
// or FOR a IN.
func (b *body) assignedByQuery(i int) bool {
	if b.ts.at(i-1).is("for") || b.ts.at(i-1).is("foreach") {
		return true
	}
	for i--; i > 0 && (b.ts[i].self(',') || b.ts[i].ident() && !b.ts[i].is("into")) && b.budget.spend(1); i-- {
		if b.ts[i].is("select") || b.ts[i].is("from") || b.ts[i].is("returning") {
			return false
		}
	}
	return b.ts.at(i).is("into") || b.ts.at(i).is("strict") && b.ts.at(i-1).is("into")
}

// buildString returns the string that the expression e produces, with a placeholder for each part that is not
// a constant.
func (b *body) buildString(e statement) string {
	var out strings.Builder
	unknown := func() {
		if !strings.HasSuffix(out.String(), placeholder) {
			out.WriteString(placeholder)
		}
	}
	for i := 0; i < len(e); i++ {
		switch t := e[i]; {
		case t.kind == kindText:
			out.WriteString(t.value)
		case t.self('|'), t.self('('), t.self(')'):
		case t.is("format") && e.at(i+1).self('('):
			args := e[i+1:].parenthesized().arguments()
			if len(args[0]) != 1 || args[0][0].kind != kindText {
				unknown()
			} else {
				out.WriteString(expandFormat(args[0][0].value))
			}
			i += len(e[i+1:].parenthesized())
		case t.ident() && e.at(i+1).self('('): // the result of a function call
			unknown()
			i += len(e[i+1:].parenthesized())
		default:
			unknown()
		}
	}
	return out.String()
}

// parenthesized returns the tokens from the opening parenthesis at the start of s up to, but not including,
// the matching closing parenthesis.
func (s statement) parenthesized() statement {
	depth := 0
	for i, t := range s {
		if t.self('(') {
			depth++
		} else if t.self(')') {
			depth--
		}
		if depth == 0 {
			return s[:i]
		}
	}
	return s
}

// expandFormat expands a format string of the SQL function format. It replaces %L with an empty string
// literal and other specifiers with a placeholder.
func expandFormat(f string) string {
	var out strings.Builder
	for i := 0; i < len(f); i++ {
		if f[i] != '%' || i+1 == len(f) {
			out.WriteByte(f[i])
			continue
		}
		for i++; i < len(f)-1 && (f[i] >= '0' && f[i] <= '9' || f[i] == '$' || f[i] == '-' || f[i] == '*'); i++ {
		}
		switch f[i] {
		case '%':
			out.WriteByte('%')
		case 'L':
			out.WriteString("''")
		default:
			out.WriteString(placeholder)
		}
	}
	return out.String()
}
