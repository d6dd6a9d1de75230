package lb

import "strings"

// readBody analyzes the source code of a routine in SQL or PL/pgSQL, or of a DO block. It returns what the
// code itself may do and the names that it refers to. A change counts as a session change only if it outlasts
// the transaction. String constants are analyzed only if EXECUTE or DO runs them (dynamic_sql.go). Code that
// is too long or complex to analyze is assumed to do anything.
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

// bodyTokens returns the tokens of a routine's source code, including the values of strings. clock is
// factsOfRelativeTime if a string may be a relative time such as 'now'. ok is false if the code cannot be tokenized
// reliably or exceeds the budget.
func bodyTokens(source string, budget *budget) (ts statement, clock facts, ok bool) {
	l := lexer{s: []byte(source), scs: true, verbatim: true, allVerbatim: true}
	l.run()
	if l.flags&unreliableTokenFlags != 0 {
		return nil, 0, false
	}
	if l.flags&flagRelativeTime != 0 {
		clock = factsOfRelativeTime
	}
	ts = paired(budget.decode(l.out))
	return ts, clock, !budget.exceeded
}

// body holds the state of the analysis of one routine's source code.
type body struct {
	ts       statement
	language string // "sql" or "plpgsql"
	// inSetClauseCommand is true inside a command such as UPDATE, ALTER or CREATE, in which SET starts a
	// clause and does not change a session setting.
	inSetClauseCommand bool
	u                  uses
	depth              int // number of enclosing DO and EXECUTE statements
	budget             *budget
	// mentions maps each name to its positions in ts, for tracing the assignments to a variable that EXECUTE
	// runs. A name is removed once it has been traced. The map is nil until it is first needed.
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

// startsStatement reports whether a statement may start at token i.
func (b *body) startsStatement(i int) bool {
	prev := b.ts.at(i - 1)
	return i == 0 || prev.self(';') || prev.self('>') || // '>' ends a <<label>>
		prev.is("then") || prev.is("else") || prev.is("loop") || prev.is("begin") || prev.is("atomic")
}

// keyword records what the routine may do if the word at i is a keyword such as INSERT, SET or EXECUTE.
func (b *body) keyword(i int) {
	prev, next := b.ts.at(i-1), b.ts.at(i+1)
	if b.startsStatement(i) {
		b.inSetClauseCommand = false
		b.command(i)
	}
	switch b.ts[i].text {
	case "insert", "merge", "delete", "truncate", "copy", "lock", "notify":
		b.u.facts |= factSideEffects | factPrimary | factVisibleWrite
	case "into":
		if b.language == "sql" && !prev.is("insert") && !prev.is("merge") { // SELECT INTO creates a table
			b.u.facts |= factsUnknown | factDDL
		}
	case "update":
		b.inSetClauseCommand = b.inSetClauseCommand || !prev.is("for") && !prev.is("key")
		b.u.facts |= factSideEffects | factPrimary | factVisibleWrite
	case "for":
		if next.is("share") || next.is("no") || next.is("key") {
			b.u.facts |= factSideEffects | factPrimary | factVisibleWrite
		}
	case "set":
		if !b.inSetClauseCommand && !prev.is("delete") {
			b.readSet(i)
		}
	case "explain": // EXPLAIN can also follow FOR, OPEN and RETURN QUERY. With ANALYZE it can create a table.
		if next.is("analyze") || next.is("analyse") || next.self('(') {
			b.u.facts |= factEscapesReadOnly
		}
	case "tablesample":
		b.u.facts |= factPrimary
	case "execute":
		if !next.is("function") && !next.is("procedure") && !next.self(';') && i+1 < len(b.ts) {
			b.readExecute(i + 1)
		}
	case "temp", "temporary":
		if prev.is("create") || prev.is("replace") || prev.is("local") || prev.is("global") || prev.is("into") {
			b.u.facts |= factAsks | factPins | factUnproven | factSideEffects | factPrimary
		}
	case "hold":
		if prev.is("with") {
			b.u.facts |= factAsks | factPins | factUnproven | factSideEffects | factPrimary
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

// command records what the routine may do because of the first keyword of the statement that starts at i.
func (b *body) command(i int) {
	next := b.ts.at(i + 1)
	switch b.ts[i].text {
	case "alter", "create", "drop", "grant", "revoke", "comment", "refresh", "reindex", "cluster", "analyze", "analyse", "import", "security",
		"reassign", "vacuum", "repack", "checkpoint":
		if next.self(':') || next.self('=') {
			// This is not a command, but an assignment to a PL/pgSQL variable that is named like one.
			return
		}
		b.inSetClauseCommand = true
		b.u.facts |= factsUnknown | factDDL | factVisibleWrite
		if b.ts[i:b.statementEnd(i)].definesShared() {
			b.u.facts |= factShared
		}
	case "lock", "notify", "copy": // a read-only transaction does not reject all forms of these commands
		if !next.self(':') && !next.self('=') {
			b.u.facts |= factEscapesReadOnly
		}
	case "open":
		b.u.facts |= factNeedsTx
	case "show":
		b.u.facts |= factSetting | factPrimary
	case "reset":
		b.readSet(i)
	case "listen", "unlisten":
		b.u.facts |= factAsks | factPins | factUnproven | factSideEffects | factPrimary | factEscapesReadOnly
	case "discard", "prepare", "deallocate", "load":
		if !next.self(':') && !next.self('=') && !next.self('.') {
			b.u.facts |= factsAnything
		}
	}
}

// statementEnd returns the index of the first semicolon at or after i, or len(b.ts) if there is none.
func (b *body) statementEnd(i int) int {
	start := i
	for i < len(b.ts) && !b.ts[i].self(';') {
		i++
	}
	// The callers make up to this many passes over the statement's tokens, so charge the work limit for all
	// of them.
	const passes = 4
	b.budget.spend(passes * (i - start))
	return i
}

// readSet analyzes the SET or RESET statement at i.
func (b *body) readSet(i int) {
	end := b.statementEnd(i)
	b.u.facts |= factSideEffects | factPrimary | factSets
	if !b.ts[i:end].allowedReadOnly() {
		b.u.facts |= factEscapesReadOnly
	}
	names, effects, ok := settingsOf(b.ts[i:end])
	if effects&EffectMeaning != 0 {
		b.u.facts |= factMovesMeaning
	}
	switch {
	case !ok:
		b.u.addUnknownSetting()
	case effects&EffectSetLocal == 0:
		b.u.addSessionSettings(names...)
	case b.ts[i:end].has("search_path") || b.ts[i:end].has("schema") || b.ts[i:end].has("role") || b.ts[i:end].has("authorization"):
		b.u.facts |= factMovesPath
	}
}

// do analyzes the code of a nested DO statement at i.
func (b *body) do(i int) {
	for i++; i < len(b.ts) && !b.ts[i].self(';') && b.budget.spend(1); i++ {
		switch {
		case b.ts[i].kind == kindText:
			b.readNested(b.ts[i].value, "plpgsql")
			return
		case b.ts[i].is("language") && !b.ts.at(i+1).is("plpgsql"):
			b.u.facts |= factsAnything
			return
		}
	}
	b.u.facts |= factsAnything
}

// maxDepth limits the nesting of DO and EXECUTE. Code that is nested more deeply is assumed to do anything.
const maxDepth = 4

// readNested analyzes a string that the routine runs with DO or EXECUTE.
func (b *body) readNested(text, language string) {
	ts, clock, ok := bodyTokens(text, b.budget)
	if !ok || b.depth == maxDepth {
		b.u.facts |= factsAnything
		return
	}
	inner := body{ts: ts, language: language, u: uses{facts: clock}, depth: b.depth + 1, budget: b.budget}
	inner.read()
	b.u.union(&inner.u)
}

// call handles the two kinds of function call that cannot be looked up by name: calls whose name is not known
// exactly, and calls of set_config, whose effect depends on the arguments.
func (b *body) call(i int) {
	name := b.ts[i].text
	// The called function cannot be identified if the server would truncate its name, or if the name is
	// computed at run time.
	if len(name) > maxName || strings.Contains(name, placeholder) {
		if isCall(b.ts, i) && !b.hasColumns(i) {
			b.u.facts |= factsAnything
		}
		return
	}
	if name != "set_config" || b.ts[i+1].match < 0 {
		return
	}
	b.u.facts |= factSideEffects | factPrimary | factSets
	if !b.ts.keepsReadOnly(i) {
		b.u.facts |= factEscapesReadOnly
	}
	b.budget.spend(b.ts[i+1].match - i)
	args := b.ts[i+1 : b.ts[i+1].match].arguments()
	// If the third argument of set_config (is_local) is true, the change ends with the transaction.
	if len(args) == 3 && len(args[2]) == 1 && args[2][0].is("true") {
		if len(args[0]) == 0 || args[0][0].kind != kindText {
			b.u.facts |= factMovesPath | factMovesMeaning
		} else {
			b.u.addLocalSettings(foldSetting(args[0][0].value))
		}
		return
	}
	if len(args) == 3 && len(args[0]) > 0 && args[0][0].kind == kindText {
		name := foldSetting(args[0][0].value)
		if next, _ := args[0].cast(1); next == len(args[0]) && plainSetting(name) {
			b.u.addSessionSettings(name)
			return
		}
	}
	b.u.addUnknownSetting()
}

// hasColumns reports whether the name at i is a table followed by a column list, and not a function followed
// by arguments.
func (b *body) hasColumns(i int) bool {
	prev := b.ts.at(b.ts.nameStart(i) - 1)
	return prev.is("into") || prev.is("copy") || prev.is("references") || prev.is("table") || prev.is("exists") ||
		(prev.is("on") || prev.is("only")) && b.budget.spend(len(b.ts)) && b.ts.has("index")
}

// arguments splits an argument list at its top-level commas. s must start with the opening parenthesis.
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
