package lb

import "strings"

// This file collects the names in SQL code and groups them by their syntactic position. The catalog later
// determines which of them are really functions, tables or types (builder.go).

// operatorsOf maps keywords to the operators that they call implicitly.
var operatorsOf = map[string]string{
	"in": "=", "case": "=", "when": "=", "distinct": "=", "nullif": "=", "using": "=", "natural": "=", "any": "=", "some": "=",
	"by": "=", "union": "=", "intersect": "=", "except": "=",
	"between": "<= >=", "like": "!~~", "ilike": "!~~*", "similar": "!~", "not": "<>", "overlaps": "<",
}

const operatorCharacters = "+-*/<>=~!@#%^&|`?"

// collect adds the names and operators in ts to u, grouped by their position. procedural is true if ts is the
// source code of a routine, which may contain PL/pgSQL as well as SQL.
func (u *uses) collect(ts statement, procedural bool, b *budget) {
	for i := 0; i < len(ts); i++ {
		t := ts[i]
		switch {
		case t.kind == kindSelf && strings.IndexByte(operatorCharacters, t.text[0]) >= 0:
			i = u.operator(ts, i)
			continue
		case !procedural && t.literal() && (ts.at(i-1).self('(') || ts.at(i-1).self(',')):
			// The fingerprint drops the sign of a constant in a list, so assume that a + or - operator may be
			// called here.
			u.operators = append(u.operators, "+ -")
			continue
		case !t.ident():
			continue
		}
		u.facts |= ts.hostFacts(i)
		if t.kind == kindWord {
			if op, ok := operatorsOf[t.text]; ok {
				u.operators = append(u.operators, op)
			}
			if clockKeywords[t.text] && !ts.at(i-1).self('.') {
				u.facts |= factClock
			}
			if sessionKeywords[t.text] && !ts.at(i-1).self('.') {
				u.facts |= factSetting
				u.calls = append(u.calls, t.text)
			}
		}
		if procedural && strings.HasPrefix(t.text, "pg_temp") {
			u.facts |= factAsks | factPins | factUnproven
		}
		u.names = append(u.names, t.name())
		u.truncated = u.truncated || len(t.text) > maxName && !ascii(t.text)
		if procedural || mayBeTypeName(ts, i) {
			u.typeNames = append(u.typeNames, t.name())
		}
		switch {
		case ts.at(i + 1).self('('):
			// A name after CALL is a procedure and not a function. body.keyword records it.
			if procedural && ts.at(ts.nameStart(i)-1).is("call") {
				continue
			}
			if ts.inUserSchema(i) {
				u.qualified = append(u.qualified, ts.at(i-2).name()+"."+t.name())
			}
			if read, ok := ts.settingRead(i); ok && procedural {
				u.settingsRead, u.possibleCalls = append(u.settingsRead, read), append(u.possibleCalls, currentSetting)
			} else if procedural || isCall(ts, i) {
				u.calls = append(u.calls, t.name())
			} else {
				u.possibleCalls = append(u.possibleCalls, t.name())
			}
		case ts.at(i - 1).self('.'):
			u.attributes = append(u.attributes, t.name())
		}
	}
	u.collectTables(ts, procedural, b)
}

// mayBeTypeName reports whether the name at i may be a type, like t in a::t, CAST(a AS t), t 'a', t(a),
// JSON_VALUE(a, b RETURNING t) or the column definition list AS x (a t).
func mayBeTypeName(ts statement, i int) bool {
	next := ts.at(i + 1)
	prev := ts.at(ts.nameStart(i) - 1)
	return prev.self(':') || prev.is("as") || prev.is("returning") || next.literal() || next.self('(') ||
		prev.ident() && !(prev.kind == kindWord && (notFunction[prev.text] || listEnds[prev.text] || prev.is("by")))
}

// operator records the run of operator characters that starts at i and returns the index of its last token.
func (u *uses) operator(ts statement, i int) int {
	start := i
	var run []byte
	for ; i < len(ts) && ts[i].kind == kindSelf && strings.IndexByte(operatorCharacters, ts[i].text[0]) >= 0; i++ {
		run = append(run, ts[i].text[0])
	}
	if !ts.at(start-1).self(':') || string(run) != "=" { // := is an assignment
		u.operators = append(u.operators, string(run))
	}
	if strings.Contains(string(run), "@@") { // it converts text to tsvector and tsquery
		u.facts |= factDictionary
	}
	if ts.inUserSchema(start) && ts.at(ts.nameStart(start)-2).is("operator") {
		u.qualified = append(u.qualified, string(run))
	}
	u.namesArguments = u.namesArguments || strings.HasPrefix(string(run), "=>") ||
		ts.at(start-1).self(':') && (ts.at(start-3).self('(') || ts.at(start-3).self(','))
	return i - 1
}

// inUserSchema reports whether the token at i is qualified with a name other than pg_catalog.
func (s statement) inUserSchema(i int) bool {
	return s.at(i-1).self('.') && s.at(i-2).text != "pg_catalog"
}

// clockKeywords and sessionKeywords list the SQL functions that are called without parentheses and return the
// time or session state. current_catalog is omitted, because a database cannot be renamed while it has
// sessions.
var (
	clockKeywords   = set(`current_timestamp current_date current_time localtime localtimestamp`)
	sessionKeywords = set(`current_user current_role session_user system_user user current_schema`)
)

// tableScan finds the names that must be tables because of their position.
type tableScan struct {
	u                   *uses
	ts                  statement
	procedural          bool
	cteNames            map[string]bool // names of common table expressions
	budget              *budget
	levels              []level // one entry for the statement and one for each open parenthesis
	usingTakesArguments bool    // true after EXECUTE or RAISE, where USING introduces arguments and not tables
	// upserts is the number of entries of u.inserts that ON CONFLICT DO UPDATE has already copied to
	// u.updates.
	upserts int
	// tableStarts holds the index at which the name of each table that is only read begins.
	tableStarts []int
}

// level is the state of a tableScan inside one pair of parentheses.
type level struct {
	list bool // true inside a FROM or USING list, where a table follows each comma
	// expression is true inside a call such as extract(... FROM ...), where FROM does not introduce a table.
	expression bool
}

// listEnds lists the keywords that end a FROM list.
var listEnds = set(`select where group having order limit offset fetch union except intersect window for returning
	set values into when loop`)

// functionsWithFrom lists the functions in whose arguments FROM does not introduce a table.
var functionsWithFrom = set(`extract substring trim overlay position`)

func (u *uses) collectTables(ts statement, procedural bool, b *budget) tableScan {
	s := tableScan{u: u, ts: ts, procedural: procedural, budget: b, levels: make([]level, 1), cteNames: make(map[string]bool)}
	for i, t := range ts {
		if prev := ts.at(i - 1); t.label && (prev.is("with") || prev.is("recursive") || prev.self(',')) {
			s.cteNames[t.name()] = true
		}
	}
	for i, t := range ts {
		last := len(s.levels) - 1
		if t.is("select") || t.is("delete") {
			s.levels[last].expression = false
		}
		switch {
		case t.self('('):
			s.levels = append(s.levels, level{expression: functionsWithFrom[ts.at(i-1).text]})
		case t.self(')'):
			if last > 0 {
				s.levels = s.levels[:last]
			}
		case t.self(';'):
			s.levels, s.usingTakesArguments = append(s.levels[:0], level{}), false
		case t.self(',') && s.levels[last].list:
			s.table(i + 1)
		case t.kind == kindWord && !ts.at(i-1).self('.'):
			if listEnds[t.text] {
				s.levels[last].list = false
			}
			s.keyword(i)
		}
	}
	if ts.has("default") { // UPDATE t SET a = DEFAULT evaluates column defaults, as INSERT does
		u.inserts = append(u.inserts, u.updates...)
	}
	return s
}

// keyword records the table that follows the keyword at i, if the keyword introduces one.
func (s *tableScan) keyword(i int) {
	ts, prev, next := s.ts, s.ts.at(i-1), s.ts.at(i+1)
	here := &s.levels[len(s.levels)-1]
	switch ts[i].text {
	case "execute", "raise":
		s.usingTakesArguments = true
	case "from":
		if prev.is("distinct") && (ts.at(i-2).is("is") || ts.at(i-2).is("not")) || prev.is("rows") && next.self('(') {
			return
		}
		if here.expression || s.isCursorFrom(i) || next.is("stdin") || next.is("stdout") || next.is("program") {
			return
		}
		here.list = true
		if prev.is("delete") {
			s.target(i+1, &s.u.deletes)
			return
		}
		s.table(i + 1)
	case "join":
		s.table(i + 1)
	case "using":
		if next.ident() && !s.usingTakesArguments {
			here.list = true
			s.table(i + 1)
		}
	case "into":
		if prev.is("insert") {
			s.target(i+1, &s.u.inserts)
		} else if prev.is("merge") {
			s.target(i+1, &s.u.inserts)
			s.target(i+1, &s.u.updates)
			s.target(i+1, &s.u.deletes)
		}
	case "update":
		switch {
		case prev.is("for"), prev.is("key") && ts.at(i-2).is("no"): // FOR UPDATE or FOR NO KEY UPDATE
		case prev.is("do"): // ON CONFLICT DO UPDATE updates the target of the INSERT
			s.u.updates, s.upserts = append(s.u.updates, s.u.inserts[s.upserts:]...), len(s.u.inserts)
		case next.is("set") && !ts.at(i+2).is("set"), next.self(','), next.self(')'), next.self('.'), next.is("of"), next.is("or"), next.is("on"):
		default:
			s.target(i+1, &s.u.updates)
		}
	case "table":
		if i == 0 || prev.self('(') || prev.self(';') {
			s.table(i + 1)
		}
	case "truncate":
		s.truncate(i)
	case "copy":
		if i == 0 || prev.self(';') {
			s.target(i+1, &s.u.inserts)
		}
	}
}

// truncate records the tables listed after the TRUNCATE at i.
func (s *tableScan) truncate(i int) {
	const stepsPerTable = 8
	if s.ts.at(i + 1).is("table") {
		i++
	}
	for i++; s.budget.spend(stepsPerTable) && s.target(i, &s.u.truncates); i++ {
		for i < len(s.ts) && !s.ts[i].self(',') && !s.ts[i].self(';') && s.budget.spend(1) {
			i++
		}
		if !s.ts.at(i).self(',') {
			return
		}
	}
}

// isCursorFrom reports whether the FROM at i belongs to FETCH or MOVE.
func (s *tableScan) isCursorFrom(i int) bool {
	for n := 0; n < 4 && i > 0; n++ {
		i--
		if s.ts[i].is("fetch") || s.ts[i].is("move") {
			return !s.ts.at(i-1).ident() || s.procedural && !s.ts.at(i-1).literal()
		}
	}
	return false
}

// table records the table name at i. It ignores subqueries, function calls and common table expressions.
func (s *tableScan) table(i int) {
	for s.ts.at(i).is("only") || s.ts.at(i).is("lateral") || s.ts.at(i).self('(') {
		i++
	}
	if first := s.ts.at(i); first.is("select") || first.is("values") || first.is("with") || first.is("table") || first.is("rows") {
		s.u.derivesTables = true
		return
	}
	if name, next := s.name(i); name != "" && !s.cteNames[name] && !s.ts.at(next).self('(') {
		s.u.tables, s.tableStarts = append(s.u.tables, name), append(s.tableStarts, i)
	} else {
		s.u.derivesTables = true
	}
}

// target records the table at i and appends it to written. It reports whether it found a name.
func (s *tableScan) target(i int, written *[]string) bool {
	for s.ts.at(i).is("only") || s.ts.at(i).self('(') {
		i++
	}
	name, _ := s.name(i)
	if name == "" {
		return false
	}
	s.u.tables = append(s.u.tables, name)
	*written = append(*written, name)
	return true
}

// name reads a possibly qualified name at i. It returns the last component and the index after the name. It
// returns "" if there is no name or the name is in information_schema.
func (s *tableScan) name(i int) (string, int) {
	if !s.ts.at(i).ident() || s.ts[i].text == "information_schema" {
		return "", i
	}
	name := s.ts[i].name()
	for i++; s.ts.at(i).self('.') && s.ts.at(i+1).ident(); i += 2 {
		name = s.ts[i+1].name()
	}
	return name, i
}

// builtinTypes lists, by their names in pg_type, the built-in types whose values do not depend on any
// user-defined object.
var builtinTypes = set(`bool int2 int4 int8 float4 float8 numeric money text varchar bpchar name bytea uuid json jsonb jsonpath xml bit varbit
	date time timetz timestamp timestamptz interval inet cidr macaddr macaddr8 point line lseg box path polygon circle
	tsvector tsquery oid xid xid8 cid tid int4range int8range numrange daterange tsrange tstzrange`)

// builtinTypeKeywords lists keywords that cannot be the name of a user-defined type, including the SQL names
// of built-in types.
var builtinTypeKeywords = set(`select values as cast array row null true false
	boolean smallint int integer bigint real float decimal dec char character nchar national precision`)

// schemaIndependent reports whether st uses only constants, the current time and built-in types, so that no
// schema change can affect its result.
func schemaIndependent(st statement) bool {
	casts := st.has("cast")
	for i, t := range st {
		own := false
		switch prev := st.at(i - 1); {
		case t.literal():
			own = true
		case !t.ident():
			// Accept only punctuation, because an operator may be user-defined.
			own = strings.IndexByte("(),.:[]", t.text[0]) >= 0
		case isCall(st, i):
			own = clockFunctions[t.text]
		case prev.is("as") && !casts: // a column alias
			own = true
		case t.kind == kindWord && (builtinTypeKeywords[t.text] || clockKeywords[t.text]), t.is("pg_catalog"):
			own = true
		case t.is("double"):
			own = st.at(i + 1).is("precision")
		case t.is("varying"):
			own = prev.is("character")
		default:
			own = builtinTypes[strings.TrimLeft(t.text, "_")]
		}
		if !own {
			return false
		}
	}
	return true
}
