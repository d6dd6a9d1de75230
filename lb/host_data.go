package lb

import (
	"slices"
	"strings"
)

// A server takes its time zones and text search files from its host. This file finds the statements that may use them, so
// that only those avoid a standby whose host differs (host_differences.go).

// HostData is a bit set of the data of its host that a statement may use.
type HostData uint8

const (
	// SessionZone means that the statement may use the session's time zone, and the zones and abbreviations that its constants
	// and parameters name.
	SessionZone HostData = 1 << iota
	// AnyZone means that the statement may use a zone whose name is computed or stored.
	AnyZone
	// Dictionaries means that the statement may use a text search dictionary.
	Dictionaries
	// Session stands for every statement, which needs a connection that has the session's zone. Login stands for a session that
	// takes its zone from the standby. No Verdict has these two.
	Session
	Login

	// AllHostData is assumed for a statement that is not fully known.
	AllHostData = SessionZone | AnyZone | Dictionaries
)

// factsOfHost are the facts from which HostData follows directly.
const factsOfHost = factSessionZone | factAnyZone | factDictionary

// hostData returns the HostData of a statement with the facts f.
func (f facts) hostData() (h HostData) {
	if f&(factUnknown|factReadsAny) != 0 {
		return AllHostData
	}
	// The columns and constants in a function's source code (factPlans) are not examined.
	zoned := f&(factSessionZone|factClock) != 0 || f&factZonedRows != 0 && f&(factZonedColumn|factPlans) != 0
	if zoned {
		h |= SessionZone
	}
	if f&factAnyZone != 0 || zoned && f&factPlans != 0 {
		h |= SessionZone | AnyZone
	}
	if f&factDictionary != 0 {
		h |= Dictionaries
	}
	return h
}

// zonedTypes lists the OIDs of timestamptz, timetz, tstzrange, tstzmultirange and their arrays, for SQL.
const zonedTypes = "1184, 1185, 1266, 1270, 3910, 3911, 4534, 6153"

// ZonedType reports whether the input and output of the type with this OID use time zones.
func ZonedType(oid uint32) bool {
	switch oid {
	case 1184, 1185, 1266, 1270, 3910, 3911, 4534, 6153: // see zonedTypes
		return true
	}
	return false
}

// typeFacts returns what a function or type may use because it is defined in terms of the given built-in types.
func typeFacts(oids ...uint32) (f facts) {
	const regconfig, regdictionary = 3734, 3769
	for _, oid := range oids {
		if ZonedType(oid) {
			f |= factAnyZone
		} else if oid == regconfig || oid == regdictionary {
			f |= factDictionary
		}
	}
	return f
}

var (
	zonedTypeNames = set(`timestamptz timetz tstzrange tstzmultirange`)
	// sessionZoneFunctions lists the built-in functions that may use the session's zone although no argument has one of
	// zonedTypes, for example because they convert a date to timestamptz.
	sessionZoneFunctions = set(`to_char generate_series date_bin overlaps uuid_extract_timestamp`)
	// anyZoneFunctions lists the built-in functions that may take the name of a zone.
	anyZoneFunctions = set(`timezone make_timestamptz to_timestamp date_trunc date_add date_subtract timestamptz_in timetz_in`)
	// dictionaryFunctions lists the built-in functions that use a dictionary, apart from those named to_tsvector or to_tsquery.
	dictionaryFunctions = set(`ts_headline ts_lexize ts_debug ts_match_tt ts_match_tq`)
	// rowFunctions lists the built-in functions that the notation t.f may call to print a whole row.
	rowFunctions = set(`to_json to_jsonb row_to_json json_build_array jsonb_build_array json_agg jsonb_agg json_agg_strict jsonb_agg_strict
		array_agg any_value concat quote_literal quote_nullable record_out`)
)

// builtinHostFacts returns what a built-in function may use of its host.
func builtinHostFacts(name string) facts {
	switch {
	case anyZoneFunctions[name], strings.HasPrefix(name, "jsonb_path_") && strings.HasSuffix(name, "_tz"):
		return factAnyZone
	case sessionZoneFunctions[name], zonedTypeNames[name], strings.Contains(name, "timestamptz"):
		return factSessionZone
	case dictionaryFunctions[name], strings.HasSuffix(name, "to_tsvector"), strings.HasSuffix(name, "to_tsquery"):
		return factDictionary
	}
	return 0
}

// hostFacts returns what the word at i shows about the use of time zones.
func (s statement) hostFacts(i int) facts {
	start, end := i, i
	switch {
	case s.words(i, "at", "time", "zone"):
		return factAnyZone
	case s.words(i, "at", "local"):
		return factSessionZone
	case s.words(i, "with", "time", "zone"):
		if start, end = i-1, i+2; s.at(start).self(')') { // timestamp(3) with time zone
			start = s[start].match - 1
		}
	case !zonedTypeNames[strings.TrimPrefix(s[i].text, "_")]:
		return 0
	}
	start = s.nameStart(start)
	cast := s.at(start-1).self(':') && s.at(start-2).self(':') && s.at(start-3).literal() ||
		s.at(start-1).is("as") && s.at(start-2).literal() && s.at(start-3).self('(')
	if cast || s.at(end+1).literal() {
		return factSessionZone
	}
	return factAnyZone // the value may be a string from a table
}

// selectsAll reports whether the token at i is the asterisk of SELECT * or t.*.
func (s statement) selectsAll(i int) bool {
	next := s.at(i + 1)
	return s[i].self('*') && (s.at(i-1).self('.') || next.self(',') || next.is("from"))
}

// usesZonedColumn reports whether a statement may use a column of one of zonedTypes, if it reads a table that has one. That
// requires the column's name, or a reference to the whole row. u must have the names of the statement.
func (g *graph) usesZonedColumn(st statement, u *uses, b *budget) bool {
	named := func(name string) bool { return g.zonedColumns[name] }
	if slices.ContainsFunc(u.names, named) || slices.ContainsFunc(u.attributes, func(name string) bool { return rowFunctions[name] }) {
		return true
	}
	declared, rows := make(map[int]bool), make(map[string]bool) // the tables and their aliases in FROM lists
	tables := new(uses).collectTables(st, false, b)
	for name := range tables.cteNames {
		if g.relations[name] != nil { // the scan has taken every use of the name for the common table expression
			return true
		}
	}
	for _, i := range tables.tableStarts {
		if st.at(i - 1).self('(') { // a join in parentheses may have an alias
			return true
		}
		_, next := tables.name(i)
		i = next - 1
		declared[i], rows[st[i].name()] = true, true
		if i++; st.at(i).is("as") {
			i++
		}
		if alias := st.at(i); alias.ident() && !(alias.kind == kindWord && (listEnds[alias.text] || followsTable[alias.text])) {
			if declared[i], rows[alias.name()] = true, true; st.at(i + 1).self('(') { // the alias renames the columns
				return true
			}
		}
	}
	for i, t := range st {
		wholeRow := t.ident() && rows[t.name()] && !declared[i] && !st.at(i+1).self('.')
		if wholeRow || st.selectsAll(i) || t.is("natural") || t.is("table") {
			return true
		}
	}
	return false
}

// followsTable lists the keywords other than listEnds that may follow a table without an alias.
var followsTable = set(`join inner left right full cross natural on using tablesample`)
