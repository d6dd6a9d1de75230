package lb

// kind is the type of a token.
type kind uint8

const (
	kindUnknown kind = iota
	kindWord         // unquoted identifier or keyword, in lower case
	kindQuoted       // quoted identifier
	kindLiteral      // constant or parameter
	kindText         // string constant whose value is known
	kindSelf         // single punctuation or operator character
)

// token is one lexical token of a query string, decoded from its fingerprint.
type token struct {
	text  string
	value string // value of a string constant, for kindText
	kind  kind
	label bool // true for a name after which a parenthesis starts a column list and not a call
	match int  // for a parenthesis, the index of the matching one in the statement, or -1
}

func (t token) is(word string) bool { return t.kind == kindWord && t.text == word }
func (t token) self(c byte) bool    { return t.kind == kindSelf && t.text[0] == c }
func (t token) ident() bool         { return t.kind == kindWord || t.kind == kindQuoted }
func (t token) literal() bool       { return t.kind == kindLiteral || t.kind == kindText }

// statement holds the tokens of one statement, without the terminating semicolon.
type statement []token

// at returns the token at i, or the zero token if i is out of range.
func (s statement) at(i int) token {
	if i < 0 || i >= len(s) {
		return token{}
	}
	return s[i]
}

// words reports whether the tokens starting at i are the given keywords.
func (s statement) words(i int, words ...string) bool {
	for n, w := range words {
		if !s.at(i + n).is(w) {
			return false
		}
	}
	return true
}

// part returns a copy of s[i:j], with its parentheses matched again.
func (s statement) part(i, j int) statement {
	if i >= j {
		return nil
	}
	return paired(append(statement(nil), s[i:j]...))
}

// nameStart returns the index of the first component of the qualified name that ends at i. It considers at
// most three components, since no table, function or type name has more.
func (s statement) nameStart(i int) int {
	for range 2 {
		if s.at(i-1).self('.') && s.at(i-2).ident() {
			i -= 2
		}
	}
	return i
}

// has reports whether s contains the given keyword.
func (s statement) has(word string) bool {
	for _, t := range s {
		if t.is(word) {
			return true
		}
	}
	return false
}

// tokenEnd returns the offset after the token that starts at offset i in a fingerprint.
func tokenEnd[T string | []byte](fingerprint T, i int) int {
	switch fingerprint[i] {
	case tagWord:
		for i++; i < len(fingerprint) && class[fingerprint[i]]&classIdentCont != 0; i++ {
		}
		return i
	case tagQuoted, tagText:
		for i++; fingerprint[i] != 0; i++ {
		}
	}
	return i + 1
}

// countTokens returns the number of tokens in a fingerprint whose flags byte has been removed.
func countTokens(fingerprint []byte) (n int) {
	for i := 0; i < len(fingerprint); i = tokenEnd(fingerprint, i) {
		n++
	}
	return n
}

// tokens decodes a fingerprint whose flags byte has been removed. n is the number of tokens in it.
func tokens(fingerprint string, n int) []token {
	out := make([]token, 0, n)
	for i := 0; i < len(fingerprint); {
		end := tokenEnd(fingerprint, i)
		switch fingerprint[i] {
		case tagWord:
			out = append(out, token{kind: kindWord, text: fingerprint[i+1 : end]})
		case tagQuoted:
			out = append(out, token{kind: kindQuoted, text: fingerprint[i+1 : end-1]})
		case tagLiteral:
			out = append(out, token{kind: kindLiteral, text: "?"})
		case tagText:
			out = append(out, token{kind: kindText, text: "?", value: fingerprint[i+1 : end-1]})
		default:
			out = append(out, token{kind: kindSelf, text: fingerprint[i:end]})
		}
		i = end
	}
	return out
}

// split divides ts into statements at semicolons and drops empty statements. Like PostgreSQL's grammar, it
// does not split inside parentheses (CREATE RULE) or inside an SQL-standard function body (BEGIN ATOMIC ...
// END).
func split(ts []token) []statement {
	var out []statement
	start, depth, body := 0, 0, false
	for i, t := range ts {
		switch {
		case t.self('('):
			depth++
		case t.self(')'):
			depth--
		case t.is("atomic") && i > start && ts[i-1].is("begin") && createsRoutine(ts[start:i]):
			body = true
		case body && depth == 0 && t.is("end") && (ts[i-1].self(';') || ts[i-1].is("atomic")):
			body = false // this END closes the body, because every statement in the body ends with a semicolon
		case t.self(';') && depth <= 0 && !body:
			if i > start {
				out = append(out, paired(ts[start:i]))
			}
			start, depth = i+1, 0
		}
	}
	if start < len(ts) {
		out = append(out, paired(ts[start:]))
	}
	return out
}

// createsRoutine reports whether s starts with CREATE [OR REPLACE] FUNCTION or PROCEDURE.
func createsRoutine(s statement) bool {
	i := 1
	if s.words(1, "or", "replace") {
		i = 3
	}
	return s.at(0).is("create") && (s.at(i).is("function") || s.at(i).is("procedure"))
}

// paired sets the match field of every parenthesis in s and returns s.
func paired(s statement) statement {
	var open []int
	for i := range s {
		s[i].match = -1
		switch {
		case s[i].self('('):
			open = append(open, i)
		case s[i].self(')') && len(open) > 0:
			j := open[len(open)-1]
			open = open[:len(open)-1]
			s[i].match, s[j].match = j, i
		}
	}
	return s
}

// balanced reports whether every parenthesis in s has a match. An unbalanced statement is a syntax error, and
// split may not have ended it at its semicolon.
func (s statement) balanced() bool {
	for _, t := range s {
		if (t.self('(') || t.self(')')) && t.match < 0 {
			return false
		}
	}
	return true
}

// maxName is NAMEDATALEN - 1. PostgreSQL truncates longer identifiers.
const maxName = 63

// name returns the identifier as PostgreSQL stores it, truncated to at most 63 bytes at a UTF-8 character
// boundary.
func (t token) name() string {
	if len(t.text) <= maxName {
		return t.text
	}
	end := maxName
	for end > 0 && t.text[end]&0xC0 == 0x80 {
		end--
	}
	return t.text[:end]
}
