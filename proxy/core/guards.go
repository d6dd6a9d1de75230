package core

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// PostgreSQL analyzes a prepared statement again after its tables have changed, but keeps the types of its parameters. It
// does not notice a table that hides another, or a lost privilege on a schema. The guards of lb.Guards follow each Bind
// of an autoStatement but the first, in the same batch and transaction:
//
//	Bind;  Describe of the column guard;  Parse of the name guard;  Execute;  Sync
//
//  1. The Bind takes the locks, so the server reports a wait for them with the read's own query string. The guards then see
//     a migration for which the read has waited.
//  2. The column guard is prepared together with the statement, while that holds the locks on its tables.
//  3. Only a read by key has a name guard, and therefore needs no event trigger. That guard replaces the connection's
//     unnamed statement, but leaves the unnamed portal alone. The Execute makes the server report the read again.
//  4. The server itself raises an error if a guard finds a difference, and skips the Execute. The second try is then the only
//     execution, even if a view with side effects has replaced the table. The Bind has only planned that view, which calls no
//     volatile function.
//  5. The client's BindComplete is held until the guards have passed, because its own messages may fail earlier.

// guardSuffix follows the name of an autoStatement in the name of its column guard.
const guardSuffix = "_guard"

// guards holds the guards of one autoStatement.
type guards struct {
	sql      lb.Guards
	name     string // of the column guard; "" if there is none
	describe []byte // the Describe of the column guard
	parse    []byte // the Parse of the name guard; nil until the table's row type is known
}

// guardsFor returns the guards for the queued plain read of st. It returns false if the read cannot be guarded.
func (c *Core) guardsFor(st *statement, byKey bool) (lb.Guards, bool) {
	infersTypes := bytes.IndexByte(st.sqlText(), '$') >= 0
	if c.input.queued[0].typ == pgwire.Query {
		infersTypes = slices.ContainsFunc(c.buffers.query.found.List, lb.Constant.IsString)
	}
	if !byKey && !infersTypes {
		return lb.Guards{}, true
	}
	return c.env.Guards(st.sqlText(), byKey)
}

// prepareGuard prepares the column guard of a, whose Parse has just been sent.
func (p preparer) prepareGuard(a *autoStatement) {
	g := &a.guards
	g.name = a.name + guardSuffix
	g.describe = pgwire.AppendDescribe(nil, 'S', g.name)
	p.parseAuto(a, &statement{name: g.name, version: a.version, parse: pgwire.AppendParse(nil, g.name, g.sql.Columns, nil)})
	if a.terms.ByKey {
		p.s.inject(g.describe, pendingResponse{kind: pgwire.Describe, name: g.name, auto: a})
	}
}

// hasGuard reports whether the connection still has the column guard of a, if a needs one, and records its use.
func (s *server) hasGuard(a *autoStatement) bool {
	return a.guards.name == "" || s.has(a.guards.name, a.version)
}

// guardBind awaits the response to the Bind of a that has just been sent, and sends the guards. st is the client's
// statement, or nil for a simple query.
func (s *server) guardBind(a *autoStatement, st *statement) {
	s.push(pendingResponse{kind: pgwire.Bind, hidden: true, st: st, auto: a})
	if !a.bound { // the statement has just been parsed
		return
	}
	g := &a.guards
	if g.name != "" {
		s.inject(g.describe, pendingResponse{kind: pgwire.Describe, auto: a})
	}
	if g.parse != nil {
		s.inject(g.parse, pendingResponse{kind: pgwire.Parse, st: reservedName, named: true, prevVersion: s.unnamed, auto: a})
		s.unnamed = staleVersion
	}
}

// learnKey completes the name guard from the RowDescription of the column guard. types is the statement's
// ParameterDescription. learnKey returns false if another type has the table's name, or a condition compares something other
// than a column. It also does if a parameter may need one of failingCasts, or if a column or parameter has a user-defined type.
// Another search_path could find that type's own operator. And Bind converts a value, such as an enum label, before it waits for
// the locks of a migration that changes its meaning.
func (g *guards) learnKey(description []byte, types string) bool {
	columns := columnsOf(description)
	if len(columns) < 3 || columns[0].table == 0 || columns[0].typ != columns[1].typ || !allInTables(columns[2:]) {
		return false
	}
	if hasType([]byte(types), func(oid uint32) bool { return oid >= firstUserOID }) {
		return false
	}
	isParameter := func(typ uint32) bool { return hasType([]byte(types), func(oid uint32) bool { return oid == typ }) }
	for _, column := range columns[2:] {
		if from, casts := failingCasts[column.typ]; casts && isParameter(from) || column.typ >= firstUserOID {
			return false
		}
	}
	g.parse = pgwire.AppendParse(nil, "", g.sql.Name, []uint32{columns[0].typ})
	return true
}

// failingCasts maps the type of a column to the type of a parameter whose implicit cast for the comparison can fail. A custom
// plan raises that error at Bind, and a generic plan only if a row reaches the condition.
var failingCasts = map[uint32]uint32{
	700:  1700, // real from numeric
	701:  1700, // double precision from numeric
	26:   20,   // oid from bigint
	2205: 20,   // regclass from bigint
}

// describedColumn holds the OIDs of a result column's table and type. table is 0 for an expression.
type describedColumn struct{ table, typ uint32 }

// columnsOf decodes the body of a RowDescription. A truncated column counts as an expression.
func columnsOf(description []byte) (columns []describedColumn) {
	for rest := description[min(2, len(description)):]; len(rest) > 0; {
		_, fields, ok := pgwire.CString(rest)
		if !ok || len(fields) < columnFieldsLen {
			return append(columns, describedColumn{})
		}
		columns = append(columns, describedColumn{binary.BigEndian.Uint32(fields), binary.BigEndian.Uint32(fields[6:])})
		rest = fields[columnFieldsLen:]
	}
	return columns
}

func allInTables(columns []describedColumn) bool {
	return !slices.ContainsFunc(columns, func(c describedColumn) bool { return c.table == 0 })
}
