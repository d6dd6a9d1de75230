package lb

import (
	"slices"
	"strings"
)

// analyzedCommands lists the commands for which the classifier can find all code that they run. Other
// commands may run anything; for example, DDL fires event triggers.
var analyzedCommands = set(`select values table with insert update delete merge copy begin start commit end rollback abort
	prepare savepoint release set reset discard show deallocate declare fetch move close listen unlisten notify
	lock truncate explain do call`)

// sharedObjectKeywords lists the keywords which indicate that DDL affects objects shared by all databases.
var sharedObjectKeywords = set(`role user group owned database tablespace parameter`)

// definesShared reports whether the DDL statement s may affect objects shared by all databases. The test is
// conservative: even a column named role makes it return true.
func (s statement) definesShared() bool {
	return (s[0].is("grant") || s[0].is("revoke")) && !s.has("on") || // GRANT or REVOKE of a role membership
		slices.ContainsFunc(s, func(t token) bool { return t.kind == kindWord && sharedObjectKeywords[t.text] })
}

// statement classifies one statement, dispatching on its first keyword.
func (p *classification) statement(st statement) {
	if !st.allowedReadOnly() {
		p.facts |= factEscapesReadOnly
	}
	// PostgreSQL rejects EXPLAIN or PREPARE inside another EXPLAIN or PREPARE, so do not recurse.
	if p.nested && (st[0].is("explain") || st[0].is("prepare")) {
		p.markNotRead("not a query")
		p.facts |= factEscapesReadOnly
		return
	}
	if !st.balanced() {
		p.markNotRead("unbalanced parentheses")
		// With unbalanced parentheses, st may not have ended at its semicolon and may contain further
		// statements.
		p.facts |= factEscapesReadOnly
		p.scan(st, true)
		return
	}
	if st[0].self('(') && isQuery(st) {
		p.complete = true
		p.query(st)
		return
	}
	if st[0].kind != kindWord {
		p.markNotRead("not a query")
		p.scan(st, true)
		return
	}
	p.markNotRead(strings.ToUpper(st[0].text))
	p.complete = analyzedCommands[st[0].text]
	if !p.complete && st.definesShared() {
		p.facts |= factShared
	}
	switch st[0].text {
	case "select", "values", "table", "with":
		p.query(st)
	case "insert", "update", "delete", "merge":
		p.scan(st, true)
	case "copy":
		p.copy(st)
	case "begin", "start":
		p.effects |= EffectBegin | transactionModes(st, 1)
	case "commit", "end", "rollback", "abort":
		p.end(st)
	case "prepare":
		p.prepare(st)
	case "savepoint", "release":
		p.savepoints(st)
	case "set":
		p.set(st)
	case "reset":
		p.reset(st)
	case "discard":
		p.discard(st)
	case "show":
		p.quiet = true
		if len(st) == 2 && st[1].kind == kindWord && proxyShowNames[st[1].text] {
			p.show = st[1].text
		}
	case "execute":
		p.execute(st)
	case "deallocate":
		p.deallocate(st)
	case "declare":
		p.declare(st)
	case "explain":
		p.explain(st)
	case "listen":
		p.effects |= EffectListen
		p.name = channel(st)
	case "lock":
		p.effects |= EffectLockTable
	case "unlisten":
		p.effects |= EffectUnpin
		p.name = channel(st)
	case "close":
		p.effects |= EffectUnpin
	case "load":
		p.effects |= EffectMayChangeState | EffectSurvivesReset
	case "do":
		p.do(st)
	case "call":
		p.call(st)
	case "create":
		p.create(st)
	case "alter", "drop", "import":
		p.effects |= EffectDDL
		if st[0].is("drop") {
			p.effects |= EffectUnpin
		}
		p.noteAttachedSettings(st)
		p.scan(st, false)
	default:
		p.scan(st, false)
	}
}

// copy classifies COPY. Only COPY TO STDOUT, from a query or a table, can be a read.
func (p *classification) copy(st statement) {
	to := 1
	if st.at(to).is("binary") { // COPY BINARY t is the syntax of PostgreSQL before 7.3
		to++
	}
	source := to
	query := st.at(source).self('(')
	for to < len(st) && !st[to].is("to") && !st[to].is("from") {
		if st[to].self('(') {
			to = st[to].match
		}
		to++
	}
	target := st.at(to + 1)
	// PostgreSQL's grammar accepts STDIN and STDOUT for either direction.
	client := target.is("stdin") || target.is("stdout")
	switch {
	case st.at(to).is("from") && client:
		p.effects |= EffectCopyIn
		p.scan(st, false)
	case st.at(to).is("from"):
		p.facts |= factEscapesReadOnly
		p.scan(st, false)
	case st.at(to).is("to") && client && query:
		inner := st.part(source+1, to-1)
		if !isQuery(inner) {
			p.scan(inner, true)
			return
		}
		p.query(inner)
	case st.at(to).is("to") && client:
		p.table(st.part(source, to))
		p.facts |= factZonedColumn
	default:
		p.markNotRead("COPY to a file or program")
		p.facts |= factEscapesReadOnly
		p.scan(st.part(source, min(to, len(st))), query)
	}
}

// table classifies the table name and column list of COPY ... TO as a read of that table.
func (p *classification) table(st statement) {
	for i := range st {
		st[i].label = true // t (a, b) is a column list, not a function call
	}
	p.query(st)
}

// isQuery reports whether st starts with SELECT, VALUES, TABLE or WITH, possibly after opening parentheses.
func isQuery(st statement) bool {
	i := 0
	for st.at(i).self('(') {
		i++
	}
	return st.at(i).is("select") || st.at(i).is("values") || st.at(i).is("table") || st.at(i).is("with")
}

// prepare classifies PREPARE and PREPARE TRANSACTION. The session effects of the statement being prepared are
// attributed to PREPARE, because a later EXECUTE contains only its name.
func (p *classification) prepare(st statement) {
	if st.at(1).is("transaction") && st.at(2).literal() {
		p.effects |= EffectEnd | EffectUnpin
		p.twoPhase = true
		return
	}
	i := 2
	var types []string
	if st.at(i).self('(') {
		for ; i < st[2].match; i++ {
			if st[i].ident() {
				types = append(types, st[i].name())
			}
		}
		i++
	}
	p.effects |= EffectPrepare
	p.name = st.at(1).name()
	if !st.at(i).is("as") || i+1 >= len(st) {
		return
	}
	inner := classification{c: p.c, cat: p.cat, encoding: p.encoding, budget: p.budget, nested: true, standbyHint: p.standbyHint, parameters: types}
	inner.statement(st.part(i+1, len(st)))
	p.inner, p.unknown, p.evaluates = inner.read, inner.unknown, inner.evaluates
	p.innerQuiet = inner.quiet
	p.effects |= inner.effects & nestedEffects
	p.proof.add(&inner.proof)
	p.complete = inner.complete
	p.custom = inner.custom
}

// execute classifies EXECUTE name (arguments).
func (p *classification) execute(st statement) {
	p.effects |= EffectExecute
	p.name = st.at(1).name()
	p.executes = []string{p.name}
	p.facts |= factClock | factsOfHost // the prepared statement may use these
	if p.cat != nil && p.cat.closure.anyAsks {
		// the prepared statement may call any function that changes the session
		p.facts |= factAsks | factPins | factAsksAll | p.cat.closure.unknownNameFacts&factLocks
		p.proof.settings = append(p.proof.settings, p.cat.closure.settings...)
	}
	if len(st) <= 2 {
		p.inner = len(st) == 2
		p.innerQuiet = p.inner
		return
	}
	inner := classification{c: p.c, cat: p.cat, encoding: p.encoding, budget: p.budget, standbyHint: p.standbyHint}
	inner.query(st.part(2, len(st)))
	p.inner, p.unknown, p.evaluates = inner.read, inner.unknown, inner.evaluates
	p.innerQuiet = inner.quiet
	p.effects |= inner.effects
	p.proof.add(&inner.proof)
}

func (p *classification) deallocate(st statement) {
	p.effects |= EffectDeallocate
	i := 1
	if st.at(i).is("prepare") && len(st) > 2 {
		i++
	}
	if !st.at(i).is("all") {
		p.name = st.at(i).name()
	}
}

func (p *classification) declare(st statement) {
	for i, t := range st {
		if t.is("for") {
			break
		}
		if st.words(i, "with", "hold") {
			p.effects |= EffectWithHold
		}
	}
	p.scan(st, true)
}

// nestedEffects are the effects that a statement passes on to an enclosing PREPARE, EXPLAIN or EXECUTE.
const nestedEffects = EffectTemp | EffectDDL | EffectMayChangeState | EffectSurvivesReset | EffectSessionLock |
	EffectCustom | EffectCall | EffectLastValue | EffectUnpin

// explain adds the effects of the statement that EXPLAIN ANALYZE would run.
func (p *classification) explain(st statement) {
	i := 1
	if st.at(i).self('(') && !isQuery(st[i:]) {
		i = st[i].match + 1
	}
	for st.at(i).is("analyze") || st.at(i).is("analyse") || st.at(i).is("verbose") {
		i++
	}
	if i >= len(st) {
		return
	}
	inner := classification{c: p.c, cat: p.cat, encoding: p.encoding, budget: p.budget, nested: true, standbyHint: p.standbyHint}
	inner.statement(st.part(i, len(st)))
	p.unknown, p.evaluates = inner.unknown, inner.evaluates
	p.effects |= inner.effects & (nestedEffects | EffectExecute)
	p.proof.add(&inner.proof)
	p.complete = inner.complete
	p.custom, p.executes = inner.custom, inner.executes
}

// MaxCustom is the number of custom settings ("a.b") that a session can track. Verdict.Executing adds no
// names to a Custom list that is already longer than this.
const MaxCustom = 256

// Executing combines v, the verdict for a query string that contains EXECUTE, with inner, the verdict for the
// prepared statement that it runs. It does not modify v.
func (v *Verdict) Executing(inner *Verdict) *Verdict {
	if inner.Effects == 0 && !inner.OtherPath && !inner.MovesPath && !inner.MovesMeaning {
		return v
	}
	w := *v
	w.Effects |= inner.Effects & nestedEffects
	if len(inner.Custom) > 0 && len(v.Custom) <= MaxCustom {
		w.Custom = slices.Concat(v.Custom, inner.Custom)
	}
	if inner.Effects&^nestedEffects != 0 { // A Parse message can prepare commands that PREPARE cannot, such as SET and BEGIN.
		w.Effects |= EffectMayChangeState | EffectSurvivesReset | EffectUnknownInSession | EffectCall
	}
	w.OtherPath, w.MovesPath = v.OtherPath || inner.OtherPath, v.MovesPath || inner.MovesPath
	w.MovesMeaning = v.MovesMeaning || inner.MovesMeaning
	return &w
}

// createdWithoutReload lists the object types for which CREATE does not trigger a reload of the catalog.
var createdWithoutReload = set(`index unique role user group database tablespace publication subscription statistics`)

// create classifies CREATE.
func (p *classification) create(st statement) {
	i := 1
	if st.words(i, "or", "replace") {
		i += 2
	}
	if st.at(i).is("local") || st.at(i).is("global") {
		i++
	}
	temporary := st.at(i).is("temp") || st.at(i).is("temporary")
	for _, t := range st {
		if t.ident() && strings.HasPrefix(t.text, "pg_temp") {
			temporary = true
		}
	}
	p.noteAttachedSettings(st)
	switch {
	case temporary:
		p.effects |= EffectTemp
		if st.has("drop") { // outside a transaction block, ON COMMIT DROP removes the table immediately
			p.effects |= EffectUnpin
		}
	case !createdWithoutReload[st.at(i).text] || st.words(i, "user", "mapping"):
		p.effects |= EffectDDL
	}
	// CREATE TABLE AS and CREATE MATERIALIZED VIEW run their query.
	runsQuery := st.has("table") || st.has("materialized")
	for j, t := range st {
		if runsQuery && t.is("as") && isQuery(st[j+1:]) {
			p.scan(st.part(j+1, len(st)), true)
			return
		}
		if t.is("as") && st.at(j+1).is("execute") {
			p.execute(st.part(j+1, len(st)))
			return
		}
	}
	p.scan(st, false)
}
