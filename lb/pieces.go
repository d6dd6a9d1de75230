package lb

import (
	"bytes"
	"strings"
)

// piece is a token of a query string with its position. Unlike a fingerprint, a list of pieces keeps each constant
// and sign, and has an operator of several characters as one piece.
type piece struct {
	kind       pieceKind
	start, end int32
}

// pieceKind tells apart the tokens that matter for constants.go.
type pieceKind uint8

const (
	pieceOther pieceKind = iota
	pieceName
	pieceType   // a name that may be the type of a cast
	pieceNumber // decimal, without a sign
	pieceString // without a prefix or an escape
	pieceComparison
	pieceMinus
	pieceCast
	pieceDot
	pieceOpen
	pieceSelect
	pieceQuery // another keyword that begins a query
	pieceFrom
	pieceDistinct
	pieceAs
	pieceIn
	pieceNot

	// The remaining kinds bind less tightly than a comparison.
	pieceEnd // a semicolon, or the end of the query string
	pieceClose
	pieceComma
	pieceAndOr
	pieceWhere
	pieceOn
	pieceJoin
	pieceSetOperation
	pieceBarred // a keyword that begins a clause after WHERE
)

func (k pieceKind) isName() bool         { return k == pieceName || k == pieceType }
func (k pieceKind) endsComparison() bool { return k >= pieceEnd }

// keywordKind returns the kind of an unquoted word in lower case.
func keywordKind(word []byte) pieceKind {
	switch string(word) {
	case "select":
		return pieceSelect
	case "with", "values", "table":
		return pieceQuery
	case "from":
		return pieceFrom
	case "distinct":
		return pieceDistinct
	case "as":
		return pieceAs
	case "in":
		return pieceIn
	case "not":
		return pieceNot
	case "and", "or":
		return pieceAndOr
	case "where":
		return pieceWhere
	case "on":
		return pieceOn
	case "join", "inner", "left", "right", "full", "cross", "natural":
		return pieceJoin
	case "union", "intersect", "except":
		return pieceSetOperation
	case "group", "having", "window", "order", "limit", "offset", "fetch", "for":
		return pieceBarred
	case "date", "time", "timestamp", "timestamptz", "uuid":
		return pieceType
	}
	return pieceName
}

// split sets c.pieces and c.Comments, using the classifier's lexer for each token. It returns false if sql fails rule 4 or 5 of
// constants.go.
func (c *Constants) split(sql []byte, settings LexSettings) bool {
	c.pieces, c.Comments = c.pieces[:0], c.Comments[:0]
	l := lexer{s: sql, out: c.word, scs: settings.StandardConformingStrings}
	for i := 0; i < len(sql); {
		if class[sql[i]]&classSpace != 0 {
			i++
			continue
		}
		l.out = l.out[:0]
		kind, end, ok := l.piece(i, c.kind(len(c.pieces)-1))
		if !ok {
			return false
		}
		if len(l.out) > 0 {
			c.pieces = append(c.pieces, piece{kind, int32(i), int32(end)})
		} else { // a comment leaves nothing
			c.Comments = append(c.Comments, Comment{i, end})
		}
		i = end
	}
	c.word = l.out
	return l.flags&^(flagHintPrimary|flagHintStandby) == 0
}

// piece reads the token or comment at offset i, which follows a piece of the kind previous. l.out must be empty.
func (l *lexer) piece(i int, previous pieceKind) (kind pieceKind, end int, ok bool) {
	s := l.s
	switch c := s[i]; {
	case class[c]&classIdentStart != 0:
		if end = l.word(i); len(l.out) == 0 || l.out[0] != tagWord {
			return pieceOther, end, true
		}
		if kind = pieceName; previous != pieceDot && previous != pieceAs { // there, any keyword is a name
			kind = keywordKind(l.out[1:])
		}
		return kind, end, !namesSystemObject(l.out[1:])
	case c == '"':
		end = l.quotedIdent(i + 1)
		return pieceName, end, !namesSystemObject(l.out[1 : len(l.out)-1])
	case c == '\'':
		if end = l.plainString(i + 1); l.flags&flagBroken == 0 && isSimpleString(s[i+1:end-1]) {
			kind = pieceString
		}
		return kind, end, true
	case class[c]&classDigit != 0, c == '.' && i+1 < len(s) && class[s[i+1]]&classDigit != 0:
		end = l.number(i)
		// Servers before version 16 split a number such as 0x1F or 1_000.
		return pieceNumber, end, (allDigits(s[i:end]) || !bytes.ContainsAny(s[i:end], "_xXoObB")) && (end == len(s) || class[s[end]]&classIdentCont == 0)
	case c == '$':
		return pieceOther, l.dollar(i), i+1 < len(s) && class[s[i+1]]&classDigit == 0
	case class[c]&classSelf == 0:
		return pieceOther, i, false
	}
	if end = l.self(i); len(l.out) == 0 {
		return pieceOther, end, true
	}
	return punctuation(s, i)
}

func namesSystemObject(name []byte) bool {
	return len(name) > 3 && string(name[:3]) == "pg_" && !serverIndependentNames[string(name)]
}

// punctuation reads the punctuation character or the operator at offset i.
func punctuation(s []byte, i int) (kind pieceKind, end int, ok bool) {
	switch s[i] {
	case '(':
		return pieceOpen, i + 1, true
	case ')':
		return pieceClose, i + 1, true
	case ',':
		return pieceComma, i + 1, true
	case '.':
		return pieceDot, i + 1, true
	case ';':
		return pieceEnd, i + 1, true
	case ':':
		if i+1 < len(s) && s[i+1] == ':' {
			return pieceCast, i + 2, true
		}
	}
	for end = i; end < len(s) && strings.IndexByte(operatorCharacters, s[end]) >= 0; end++ {
		if rest := s[end:]; bytes.HasPrefix(rest, []byte("--")) || bytes.HasPrefix(rest, []byte("/*")) {
			break
		}
	}
	switch string(s[i:end]) {
	case "=", "<>", "!=", "<", "<=", ">", ">=":
		return pieceComparison, end, true
	case "=-", "<>-", "<-", "<=-", ">-", ">=-": // scan.l splits these before the sign
		return pieceComparison, end - 1, true
	case "!=-", "!=+":
		return pieceOther, end, false
	case "-":
		return pieceMinus, end, true
	}
	return pieceOther, max(end, i+1), true
}
