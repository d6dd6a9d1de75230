package lb

import "strings"

// readBody reads the source of a routine in SQL or PL/pgSQL, or of DO: what it does by itself and
// what it names. What it does to its session counts only beyond its transaction. What is in
// strings counts where EXECUTE runs them (dynamic.go). A source that exceeds the budget may do anything.
func readBody(source, language string, budget *budget) uses {
	ts, clock, ok := bodyTokens(source, budget)
	if !ok {
		return uses{facts: factsAnything}
	}
	b := body{ts: ts, language: language, budget: budget, u: uses{facts: clock}}
	if b.read(); budget.exceeded {
		return uses{facts: factsAnything | factShared}
	}
	b.u.compact()
	return b.u
}

// bodyTokens are the tokens of a source, with the values of strings. clock is factClock when a string
// may be a time by the clock. ok is false when the tokens may not be what they seem.
func bodyTokens(source string, budget *budget) (ts statement, clock facts, ok bool) {
	l := lexer{s: []byte(source), scs: true, verbatim: true, allVerbatim: true}
	l.run()
	if l.flags&unsure != 0 {
		return nil, 0, false
	}
	if l.flags&flagMoment != 0 {
		clock = factClock
	}
	ts = paired(budget.decode(l.out))
	return ts, clock, !budget.exceeded
}

// body is a source that is being read.
type body struct {
	ts       statement
	language string // "sql" or "plpgsql"
	// assigns: an UPDATE, ALTER or CREATE is open, whose SET is none of a setting.
	assigns bool
	u       uses
	depth   int // how many DO and EXECUTE are around it
	budget  *budget
	// mentions has the places of each name that has not been followed yet. It is nil until EXECUTE runs a variable.
	mentions map[string][]mention
}

func (b *body) read() {
	for i := range b.ts {
		if b.ts[i].is("with") {
			labelWith(b.ts, i+1)
		}
	}
	for i, t := range b.ts {
		if b.budget.exceeded {
			return
		}
		if t.kind == kindWord && !b.ts.at(i-1).self('.') {
			b.keyword(i)
		}
		if t.ident() && b.ts.at(i+1).self('(') {
			b.call(i)
		}
	}
	b.u.collect(b.ts, true, b.budget)
}

// starts tells whether a statement may start at i.
func (b *body) starts(i int) bool {
	prev := b.ts.at(i - 1)
	return i == 0 || prev.self(';') || prev.self('>') || // behind a label
		prev.is("then") || prev.is("else") || prev.is("loop") || prev.is("begin") || prev.is("atomic")
}

// keyword reads a word that may be a keyword.
func (b *body) keyword(i int) {
	prev, next := b.ts.at(i-1), b.ts.at(i+1)
	if b.starts(i) {
		b.assigns = false
		b.command(i)
	}
	switch b.ts[i].text {
	case "insert", "merge", "delete", "truncate", "copy", "lock", "notify":
		b.u.facts |= factSideEffects | factPrimary
	case "into":
		if b.language == "sql" && !prev.is("insert") && !prev.is("merge") { // it creates a table
			b.u.facts |= factsUnknown | factDefines
		}
	case "update":
		b.assigns = b.assigns || !prev.is("for") && !prev.is("key")
		b.u.facts |= factSideEffects | factPrimary
	case "for":
		if next.is("share") || next.is("no") || next.is("key") {
			b.u.facts |= factSideEffects | factPrimary
		}
	case "set":
		if !b.assigns && !prev.is("delete") {
			b.sets(i)
		}
	case "explain": // FOR, OPEN and RETURN QUERY run it too, and with ANALYZE it can create a table
		if next.is("analyze") || next.is("analyse") || next.self('(') {
			b.u.facts |= factEscapes
		}
	case "tablesample":
		b.u.facts |= factPrimary
	case "execute":
		if !next.is("function") && !next.is("procedure") && !next.self(';') && i+1 < len(b.ts) {
			b.executes(i + 1)
		}
	case "temp", "temporary":
		if prev.is("create") || prev.is("replace") || prev.is("local") || prev.is("global") || prev.is("into") {
			b.u.facts |= factAsks | factBinds | factUnproven | factSideEffects | factPrimary
		}
	case "hold":
		if prev.is("with") {
			b.u.facts |= factAsks | factBinds | factUnproven | factSideEffects | factPrimary
		}
	case "do":
		if next.literal() || next.is("language") {
			b.do(i)
		}
	case "call":
		for i++; b.ts.at(i+1).self('.') && b.ts.at(i+2).ident(); {
			i += 2
		}
		if name := b.ts.at(i); name.ident() {
			b.u.procedures = append(b.u.procedures, name.name())
		}
	}
}

// command reads the first word of a statement.
func (b *body) command(i int) {
	next := b.ts.at(i + 1)
	switch b.ts[i].text {
	case "alter", "create", "drop", "grant", "revoke", "comment", "refresh", "reindex", "cluster", "analyze", "analyse", "import", "security",
		"reassign", "vacuum", "checkpoint":
		if next.self(':') || next.self('=') {
			return // a variable
		}
		b.assigns = true
		b.u.facts |= factsUnknown | factDefines
		if b.ts[i:b.end(i)].definesShared() {
			b.u.facts |= factShared
		}
	case "lock", "notify", "copy": // a read-only transaction allows too much of these
		if !next.self(':') && !next.self('=') {
			b.u.facts |= factEscapes
		}
	case "show":
		b.u.facts |= factSetting | factPrimary
	case "reset":
		b.sets(i)
	case "listen", "unlisten":
		b.u.facts |= factAsks | factBinds | factUnproven | factSideEffects | factPrimary | factEscapes
	case "discard", "prepare", "deallocate", "load":
		if !next.self(':') && !next.self('=') && !next.self('.') {
			b.u.facts |= factsAnything
		}
	}
}

// end returns the index of the semicolon behind i, or that behind the last token.
func (b *body) end(i int) int {
	start := i
	for i < len(b.ts) && !b.ts[i].self(';') {
		i++
	}
	const passes = 4 // that the callers make over these tokens
	b.budget.spend(passes * (i - start))
	return i
}

// sets reads SET or RESET at i.
func (b *body) sets(i int) {
	end := b.end(i)
	b.u.facts |= factSideEffects | factPrimary
	if !b.ts[i:end].allowedReadOnly() {
		b.u.facts |= factEscapes
	}
	names, effects, ok := settingsOf(b.ts[i:end])
	if effects&EffectMeaning != 0 {
		b.u.facts |= factMovesMeaning
	}
	switch {
	case !ok:
		b.u.computes()
	case effects&EffectSetLocal == 0:
		b.u.asks(names...)
	case b.ts[i:end].has("search_path") || b.ts[i:end].has("schema") || b.ts[i:end].has("role") || b.ts[i:end].has("authorization"):
		b.u.facts |= factMovesPath
	}
}

// do reads the source of DO inside another source.
func (b *body) do(i int) {
	for i++; i < len(b.ts) && !b.ts[i].self(';') && b.budget.spend(1); i++ {
		switch {
		case b.ts[i].kind == kindText:
			b.inner(b.ts[i].value, "plpgsql")
			return
		case b.ts[i].is("language") && !b.ts.at(i+1).is("plpgsql"):
			b.u.facts |= factsAnything
			return
		}
	}
	b.u.facts |= factsAnything
}

// maxDepth bounds the texts inside texts that are read.
const maxDepth = 4

// inner reads a text that the source runs.
func (b *body) inner(text, language string) {
	ts, clock, ok := bodyTokens(text, b.budget)
	if !ok || b.depth == maxDepth {
		b.u.facts |= factsAnything
		return
	}
	inner := body{ts: ts, language: language, u: uses{facts: clock}, depth: b.depth + 1, budget: b.budget}
	inner.read()
	b.u.union(&inner.u)
}

// call reads a call whose name is not known, or whose arguments decide what it does.
func (b *body) call(i int) {
	name := b.ts[i].text
	if len(name) > maxName || strings.Contains(name, placeholder) { // cut by the server, or not known
		if calls(b.ts, i) && !b.hasColumns(i) {
			b.u.facts |= factsAnything
		}
		return
	}
	if name != "set_config" || b.ts[i+1].match < 0 {
		return
	}
	b.u.facts |= factSideEffects | factPrimary
	if !b.ts.configuresOther(i) {
		b.u.facts |= factEscapes
	}
	b.budget.spend(b.ts[i+1].match - i)
	args := b.ts[i+1 : b.ts[i+1].match].arguments()
	if len(args) == 3 && len(args[2]) == 1 && args[2][0].is("true") { // it ends with the transaction
		if len(args[0]) == 0 || args[0][0].kind != kindText {
			b.u.facts |= factMovesPath | factMovesMeaning
		} else {
			b.u.moves(foldSetting(args[0][0].value))
		}
		return
	}
	if len(args) == 3 && len(args[0]) > 0 && args[0][0].kind == kindText {
		name := foldSetting(args[0][0].value)
		if next, _ := args[0].cast(1); next == len(args[0]) && plainSetting(name) {
			b.u.asks(name)
			return
		}
	}
	b.u.computes()
}

// hasColumns tells whether the parenthesis behind the name at i has the columns of a table of that
// name, and no arguments.
func (b *body) hasColumns(i int) bool {
	prev := b.ts.at(b.ts.nameStart(i) - 1)
	return prev.is("into") || prev.is("copy") || prev.is("references") || prev.is("table") || prev.is("exists") ||
		(prev.is("on") || prev.is("only")) && b.budget.spend(len(b.ts)) && b.ts.has("index")
}

// arguments splits the tokens behind an opening parenthesis, which s starts with, at its commas.
func (s statement) arguments() []statement {
	var out []statement
	depth, from := 0, 1
	for i := 1; i < len(s); i++ {
		switch {
		case s[i].self('('), s[i].self('['):
			depth++
		case s[i].self(')'), s[i].self(']'):
			depth--
		case s[i].self(',') && depth == 0:
			out = append(out, s[from:i])
			from = i + 1
		}
	}
	return append(out, s[from:])
}
