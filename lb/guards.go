package lb

import (
	"fmt"
	"slices"
	"strings"
)

// Guards are statements that never run. They precede each Execute of a statement that pgproxy has prepared, and fail if
// that statement would no longer mean what its query string means now.
type Guards struct {
	// Columns stays prepared. Its Describe fails if a column that may have decided the type of a parameter has
	// changed. It is "" if the statement has no table.
	//
	// For a read by key, its first column has the table's row type, so it also fails if the table was replaced. The
	// second has the type to which the table's name leads, which is usually the same. The columns of the conditions follow.
	Columns string
	// Name is set for a read by key. It casts a parameter of the row type to the type with the table's name, and is parsed each
	// time. That fails if the name now leads to another relation, or if the role may no longer use the schema. Types and
	// relations are found by the same search path, and a type takes the server less time.
	Name string
}

// guardAlias names the tables of a guard, and explains its errors in the server log.
const guardAlias = "pgproxy_guard"

// KeyGuards returns the guards for sql, whose verdict has Keyed. It returns false if sql has a string constant or NULL,
// whose meaning a prepared statement would keep after a change of a setting or an enum type. It also does for a
// minus sign, because the negation of a parameter can overflow, which a generic plan notices later or never.
func KeyGuards(sql []byte, settings LexSettings) (Guards, bool) {
	st, untyped := onlyStatement(sql, settings)
	read, ok := st.keyedRead()
	if !ok || untyped || slices.ContainsFunc(st, func(t token) bool { return t.self('-') }) {
		return Guards{}, false
	}
	var columns strings.Builder
	for _, column := range read.columns {
		columns.WriteString(", " + guardAlias + "." + statement{column}.quotedName())
	}
	table := read.table.quotedName()
	return Guards{
		Columns: fmt.Sprintf("SELECT %s, NULL::%s%s FROM %[2]s %[1]s", guardAlias, table, columns.String()),
		Name:    "SELECT $1::" + table + " AS " + guardAlias,
	}, true
}

// TableGuards returns the guards for any read. It returns false if it cannot tell which tables sql names.
func (c *Catalog) TableGuards(sql []byte, settings LexSettings) (Guards, bool) {
	st, _ := onlyStatement(sql, settings)
	if c == nil || st == nil {
		return Guards{}, false
	}
	label(st)
	b := newBudget(len(sql))
	scan := new(uses).collectTables(st, false, b)
	for name := range scan.cteNames {
		if c.closure.relations[name] != nil {
			return Guards{}, false
		}
	}
	var tables []string
	for _, i := range scan.tableStarts {
		if name := st[i : st.nameEnd(i)+1].quotedName(); !slices.Contains(tables, name) {
			tables = append(tables, name)
		}
	}
	if len(tables) == 0 {
		return Guards{}, !b.exceeded
	}
	for i := range tables {
		tables[i] += fmt.Sprintf(" %s_%d", guardAlias, i+1)
	}
	return Guards{Columns: "SELECT * FROM " + strings.Join(tables, ", ")}, !b.exceeded
}

// onlyStatement returns the tokens of sql, or nil unless they are reliable and form one statement. untyped is true if sql
// has a string constant or NULL.
func onlyStatement(sql []byte, settings LexSettings) (st statement, untyped bool) {
	l := lexer{s: sql, scs: settings.StandardConformingStrings}
	l.run()
	all := split(newBudget(len(sql)).decode(l.out))
	if len(all) != 1 || l.flags&unreliableTokenFlags != 0 || !settings.SafeEncoding {
		return nil, false
	}
	return all[0], l.untyped
}

// quotedName returns the SQL for the possibly qualified name s. It leaves the conversion of a word that is not ASCII to
// the server.
func (s statement) quotedName() string {
	var name strings.Builder
	for _, t := range s {
		if t.kind == kindQuoted || t.kind == kindWord && ascii(t.text) {
			name.WriteString(`"` + strings.ReplaceAll(t.text, `"`, `""`) + `"`)
		} else {
			name.WriteString(t.text)
		}
	}
	return name.String()
}
