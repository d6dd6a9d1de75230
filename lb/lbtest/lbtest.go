// Package lbtest builds catalogs for tests that run without a server. It generates the rows that a server
// would return.
package lbtest

import "github.com/pgproxy/pgproxy/lb"

// Schema lists the objects in a test database.
type Schema struct {
	Functions []Function
	Tables    []string
	Sequences []string
	Keyed     []string // further tables, whose primary key is the column id
}

// Function describes a function. It is treated as built-in unless Opaque is true.
type Function struct {
	Name     string
	Volatile bool
	Argument bool // the function takes an argument
	Opaque   bool // the function is user-defined and written in C
}

// firstUserOID is the lowest OID of user-defined objects.
const firstUserOID = 16384

// Catalog returns the catalog of a database that contains the objects in schema.
func Catalog(schema Schema) *lb.Catalog {
	rows := make(map[byte][]lb.Row)
	var listed []lb.ListedRow
	add := func(kind byte, row lb.Row) {
		row.OID += uint32(len(listed)) + 1
		listed = append(listed, lb.ListedRow{Kind: string(kind), OID: row.OID})
		rows[kind] = append(rows[kind], row)
	}
	for _, f := range schema.Functions {
		first, language, volatility, arguments := uint32(0), "internal", "s", ""
		if f.Opaque {
			first, language = firstUserOID, "c"
		}
		if f.Volatile {
			volatility = "v"
		}
		if f.Argument {
			arguments = "arguments"
		}
		add('p', lb.Row{OID: first, Name: f.Name, Refs: []uint32{0}, Texts: []string{"f", volatility, language, "text", arguments}})
	}
	for kind, names := range map[string][]string{"r": schema.Tables, "S": schema.Sequences} {
		for _, name := range names {
			add('r', lb.Row{OID: firstUserOID, Name: name, Texts: []string{kind, "p", "false"}})
		}
	}
	for _, name := range schema.Keyed {
		add('r', lb.Row{OID: firstUserOID, Name: name, Texts: []string{"r", "p", "false", "", "u\tid"}})
	}
	var s lb.Snapshot
	s.List(listed)
	for kind := range rows {
		for i := range rows[kind] {
			s.Add(kind, &rows[kind][i])
		}
	}
	return s.Catalog()
}
