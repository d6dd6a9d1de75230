package lb

import (
	"cmp"
	"slices"
	"strings"
)

// A read by key finds at most one row, and its plan is the same for all values. It has this form:
//
//	SELECT [columns] FROM table [[AS] alias] WHERE column = value [AND ...] [LIMIT value]
//
//  1. The select list has only columns, with or without AS, and asterisks. A value is a constant or a parameter. The
//     conditions may be in parentheses.
//  2. Every relation of that name, in any schema, is a table without partitions, inheritance, rules and row security.
//  3. In each of them, the conditions cover a valid unique index that is neither partial nor deferrable, and no column of
//     another index. Otherwise a generic plan could prefer that other index.
//
// A name may still turn out to be a function, as f in t.f. Only the server's description of the statement shows that.

// keyedRead holds the names in a statement that has the form of a read by key.
type keyedRead struct {
	table   statement // the components of the table's name, with their dots
	columns []token   // the columns of the conditions
}

// keyedRead checks the form of s and rule 1.
func (s statement) keyedRead() (read keyedRead, ok bool) {
	if !s.at(0).is("select") || slices.ContainsFunc(s, mayBeTruncated) {
		return read, false
	}
	i := 1
	for more := !s.at(i).is("from"); more; {
		if i, ok = s.afterSelected(i); !ok {
			return read, false
		}
		if more = s.at(i).self(','); more {
			i++
		}
	}
	if !s.at(i).is("from") || !s.at(i+1).ident() {
		return read, false
	}
	read.table = s[i+1 : s.nameEnd(i+1)+1]
	i += 1 + len(read.table)
	if s.at(i).is("as") {
		i++
	}
	if s.at(i).ident() && !s.at(i).is("where") {
		i++
	}
	if !s.at(i).is("where") {
		return read, false
	}
	for more := true; more; more = s.at(i).is("and") {
		for i++; s.at(i).self('('); i++ {
		}
		column := s.nameEnd(i)
		if !s.at(i).mayBeColumn() || !s.at(column+1).self('=') {
			return read, false
		}
		if i = column + 2; s.at(i).self('-') {
			i++
		}
		if !s.at(i).literal() {
			return read, false
		}
		for i++; s.at(i).self(')'); i++ {
		}
		read.columns = append(read.columns, s[column])
	}
	if s.at(i).is("limit") && s.at(i+1).literal() {
		i += 2
	}
	return read, i == len(s)
}

// afterSelected returns the index after the entry of a select list that begins at i, if that entry meets rule 1.
func (s statement) afterSelected(i int) (next int, ok bool) {
	end := s.nameEnd(i)
	switch {
	case !s.at(i).mayBeColumn():
		return i + 1, s.at(i).self('*')
	case s.at(end+1).self('.') && s.at(end+2).self('*'), s.at(end+1).is("as") && s.at(end+2).ident():
		return end + 3, true
	}
	return end + 1, true
}

// nameEnd returns the index of the last component of the possibly qualified name that begins at i.
func (s statement) nameEnd(i int) int {
	for s.at(i+1).self('.') && s.at(i+2).ident() {
		i += 2
	}
	return i
}

func (t token) mayBeColumn() bool {
	return t.kind == kindQuoted || t.kind == kindWord && !clockKeywords[t.text] && !sessionKeywords[t.text]
}

// mayBeTruncated reports whether the parser may send a notice about the length of a name. A character can have four
// bytes in the database's encoding.
func mayBeTruncated(t token) bool {
	size := 0
	for _, r := range t.text {
		if size++; r >= 0x80 {
			size += 3
		}
	}
	return size > maxName
}

// isKeyed reports whether st is a read by key.
func (g *graph) isKeyed(st statement) bool {
	read, ok := st.keyedRead()
	if !ok {
		return false
	}
	name := read.table[len(read.table)-1].text
	nodes := g.relations[name]
	return len(nodes) > 0 && !strings.HasPrefix(name, "pg_") && !slices.ContainsFunc(nodes, func(n int32) bool {
		table := g.keyedTable(n)
		return table == nil || !table.isKey(read.columns)
	})
}

// keyedTable is a table that has a unique index and meets rule 2.
type keyedTable struct {
	node int32 // the node for reading it
	// indexes has a line for each index. A line begins with u if the index qualifies for rule 3, and with i otherwise. A
	// tab precedes the name of each key column. The string is emptied if the table takes part in inheritance.
	indexes string
}

// keyedTable returns the entry of the relation with the given node, or nil.
func (g *graph) keyedTable(node int32) *keyedTable {
	i, found := slices.BinarySearchFunc(g.keyedTables, node, func(t keyedTable, node int32) int { return cmp.Compare(t.node, node) })
	if !found {
		return nil
	}
	return &g.keyedTables[i]
}

// isKey reports whether conditions on these columns meet rule 3.
func (t *keyedTable) isKey(columns []token) (key bool) {
	for index := range strings.SplitSeq(t.indexes, "\n") {
		kind, names, _ := strings.Cut(index, "\t")
		some, all := false, true
		for name := range strings.SplitSeq(names, "\t") {
			compared := slices.ContainsFunc(columns, func(c token) bool { return c.text == name })
			some, all = some || compared, all && compared
		}
		if some && (key || !all || kind != "u") {
			return false
		}
		key = key || some
	}
	return key
}
