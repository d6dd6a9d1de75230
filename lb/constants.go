package lb

import (
	"bytes"
	"math"
	"slices"
	"strconv"
)

// A parameter can take the place of a constant in a read without changing its result, if all of these hold:
//
//  1. The constant is the whole right side of =, <>, !=, <, <=, > or >= with a column on the left, or an element of a
//     column's IN list.
//  2. It is in a WHERE clause or a join's ON clause, and at no depth inside a select list, DISTINCT ON, GROUP BY,
//     HAVING, WINDOW or ORDER BY. PostgreSQL matches the expressions of those clauses with each other, and two
//     parameters never match. With ROLLUP, that would change the rows.
//  3. It is a decimal number, whose parameter gets the type of the literal, or a string without escapes, whose
//     parameter has the type unknown. A string may have a cast to date, time, timestamp, timestamptz or uuid. Other
//     casts pass a type modifier to the input function only for a literal.
//  4. The query string has no parameter, and no token that a server could split differently. Otherwise the replacement
//     could make invalid SQL valid.
//  5. It names no system object, because pg_cursors and others would show the replacement.

// Constant is a constant of a query string that a parameter can replace.
type Constant struct {
	Start, End int    // range in the query string, including a sign or the quotes
	Type       uint32 // OID of the type that the parameter must have
}

// Comment is the range of a comment in a query string.
type Comment struct{ Start, End int }

// These are the OIDs of the types of constants (pg_type.dat).
const (
	oidInt8    = 20
	oidInt4    = 23
	oidUnknown = 705
	oidNumeric = 1700
)

// IsString reports whether the server must infer the type of the parameter.
func (c Constant) IsString() bool { return c.Type == oidUnknown }

// MayOverflow reports whether the constant in sql is a number that may be out of range for a floating-point column.
func (c Constant) MayOverflow(sql []byte) bool {
	const safeLength = 30
	return c.Type == oidNumeric && (c.End-c.Start > safeLength || bytes.ContainsAny(sql[c.Start:c.End], "eE"))
}

// AppendValue appends the value of the constant in sql to dst, in text format.
func (c Constant) AppendValue(dst, sql []byte) []byte {
	text := sql[c.Start:c.End]
	if !c.IsString() {
		return append(dst, text...)
	}
	for text = text[1:]; ; {
		quote := bytes.IndexByte(text, '\'')
		if quote == len(text)-1 {
			return append(dst, text[:quote]...)
		}
		dst, text = append(dst, text[:quote+1]...), text[quote+2:]
	}
}

// Constants finds the constants that parameters can replace. It reuses its memory, so only one goroutine may use it at
// a time. The zero value is ready to use.
type Constants struct {
	List     []Constant // result of the last Find, in the order of the query string
	Comments []Comment  // the comments that the last Find has passed, in the same order

	pieces []piece
	levels []nesting
	word   []byte
}

// nesting describes the position within one pair of parentheses, or outside all of them.
type nesting struct {
	clause pieceKind // the keyword that began the current clause, or pieceOther
	barred bool      // an outer level is in a clause that rule 2 excludes
	list   bool      // the parentheses hold a column's IN list
}

// Find sets c.List for sql, which must be a single read. It returns false if sql must run unchanged, as a simple query.
// Its work is linear in the length of sql.
func (c *Constants) Find(sql []byte, settings LexSettings) bool {
	c.List = c.List[:0]
	if !settings.SafeEncoding || !c.split(sql, settings) {
		return false
	}
	if first := c.kind(0); first != pieceSelect && first != pieceQuery && first != pieceOpen {
		return false
	}
	c.levels = c.levels[:0]
	at := nesting{}
	for i, p := range c.pieces {
		compares := !at.barred && (at.clause == pieceWhere || at.clause == pieceOn)
		switch p.kind {
		case pieceOpen:
			c.levels = append(c.levels, at)
			at.barred = at.barred || at.clause == pieceSelect || at.clause == pieceBarred
			at.list = compares && c.kind(i-1) == pieceIn && (c.endsColumn(i-2) || c.kind(i-2) == pieceNot && c.endsColumn(i-3))
		case pieceClose:
			if len(c.levels) == 0 {
				return false
			}
			at, c.levels = c.levels[len(c.levels)-1], c.levels[:len(c.levels)-1]
		case pieceNumber, pieceString:
			if compares {
				c.consider(sql, i, at.list)
			}
		default:
			if next := nextClause(at.clause, p.kind, c.kind(i-1)); next != at.clause {
				at.clause, at.list = next, false
			}
		}
	}
	return true
}

// nextClause returns the clause to which the pieces after one of the given kind belong.
func nextClause(clause, kind, previous pieceKind) pieceKind {
	switch {
	case kind == pieceSelect, kind == pieceBarred,
		kind == pieceFrom && clause == pieceSelect && previous != pieceDistinct,
		kind == pieceWhere && clause != pieceBarred,
		kind == pieceOn && clause == pieceFrom:
		return kind
	case kind == pieceJoin && clause == pieceOn:
		return pieceFrom
	case kind == pieceSetOperation:
		return pieceOther
	}
	return clause
}

// consider adds the constant at index i to c.List if it meets rules 1 and 3. list is true inside an IN list.
func (c *Constants) consider(sql []byte, i int, list bool) {
	p := c.pieces[i]
	found, before, after := Constant{Start: int(p.start), End: int(p.end), Type: oidUnknown}, i-1, i+1
	if p.kind == pieceNumber {
		if c.kind(before) == pieceMinus && c.pieces[before].end == p.start {
			found.Start, before = found.Start-1, before-1
		}
		found.Type = numberType(sql[found.Start:found.End])
	} else if c.kind(after) == pieceCast && c.kind(after+1) == pieceType {
		after += 2
	}
	left, right := c.kind(before), c.kind(after)
	if left == pieceComparison && right.endsComparison() && c.endsColumn(before-1) ||
		list && (left == pieceOpen || left == pieceComma) && (right == pieceClose || right == pieceComma) {
		c.List = append(c.List, found)
	}
}

// endsColumn reports whether a possibly qualified name ends at index i, and begins a condition.
func (c *Constants) endsColumn(i int) bool {
	for parts := 1; parts < 4 && c.kind(i).isName() && c.kind(i-1) == pieceDot; parts++ {
		i -= 2
	}
	switch c.kind(i - 1) {
	case pieceWhere, pieceOn, pieceAndOr, pieceNot, pieceOpen:
		return c.kind(i).isName()
	default:
		return false
	}
}

// numberType returns the type that PostgreSQL gives a decimal number with an optional sign (make_const).
func numberType(text []byte) uint32 {
	const safeInt4Digits, maxInt8Digits = 9, 19
	if len(text) <= safeInt4Digits && allDigits(text) {
		return oidInt4
	}
	digits := bytes.TrimLeft(text, "-0")
	if len(digits) > maxInt8Digits || bytes.ContainsAny(digits, ".eE") {
		return oidNumeric
	}
	switch n, err := strconv.ParseInt(string(text), 10, 64); {
	case err != nil:
		return oidNumeric
	case n < math.MinInt32 || n > math.MaxInt32:
		return oidInt8
	}
	return oidInt4
}

func allDigits(text []byte) bool {
	return !slices.ContainsFunc(text, func(c byte) bool { return class[c]&classDigit == 0 })
}

// kind returns the kind of the piece at index i, or pieceEnd if there is none.
func (c *Constants) kind(i int) pieceKind {
	if i < 0 || i >= len(c.pieces) {
		return pieceEnd
	}
	return c.pieces[i].kind
}
