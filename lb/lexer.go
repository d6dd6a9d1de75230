package lb

import (
	"bytes"
	"slices"
)

// A fingerprint is the token sequence of a query string under PostgreSQL's lexical rules (scan.l). It omits
// everything that must not affect the verdict: white space, comments, the values of literals and the length
// of lists of literals. Verdicts are computed from the fingerprint alone, so query strings with the same
// fingerprint have the same verdict under one catalog, unless balance.primary_patterns matches only one.
//
// The string constants of a DO statement are kept, because the verdict depends on the code in them.
//
// Tokens are encoded as follows:
//
//   - An unquoted identifier or keyword is tagWord followed by its bytes in lower case.
//   - A quoted identifier is tagQuoted followed by its bytes and a NUL.
//   - A constant or parameter is tagLiteral.
//   - A string whose value is kept is tagText followed by the value and a NUL.
//   - Any other character stands for itself.
//
// The last byte of a fingerprint holds the flags.
const (
	tagWord    = 0x01
	tagQuoted  = 0x02
	tagLiteral = 0x03
	tagText    = 0x04
)

// These flags are stored in the last byte of a fingerprint.
const (
	flagHintPrimary byte = 1 << iota
	flagHintStandby
	flagBroken // PostgreSQL's lexer would reject the query string
	// flagAmbiguousString means that the end of a string constant may depend on standard_conforming_strings.
	flagAmbiguousString
	// flagUnsafeBytes means that the query string contains non-ASCII bytes in a client_encoding that allows
	// ASCII bytes inside multibyte characters.
	flagUnsafeBytes
	flagUnsafeEncoding // client_encoding allows ASCII bytes inside multibyte characters
	flagUnicodeName    // an identifier uses Unicode escapes (U&"..."), which are not decoded
	flagRelativeTime   // a string may be a relative time such as 'now' or 'today'
)

// LexSettings are the session settings that affect how a query string is tokenized.
type LexSettings struct {
	// StandardConformingStrings is the value of standard_conforming_strings.
	StandardConformingStrings bool
	// SafeEncoding is true if client_encoding never uses a byte below 128 inside a multibyte character. It is
	// false for SJIS, BIG5, GBK, GB18030, UHC, JOHAB and SHIFT_JIS_2004. If it is false, no statement is
	// classified as a read.
	SafeEncoding bool
	// Encoding is client_encoding as the server reports it. If it is "", the database's encoding is assumed.
	Encoding string
}

// These are the character classes of scan.l.
const (
	classSpace byte = 1 << iota
	classIdentStart
	classIdentCont
	classDigit
	classSelf // one-character tokens and operator characters
)

var class = func() (t [256]byte) {
	for c := range t {
		switch {
		case c == ' ' || c == '\t' || c == '\n' || c == '\r' || c == '\f' || c == '\v':
			t[c] = classSpace
		case c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c == '_' || c >= 0x80:
			t[c] = classIdentStart | classIdentCont
		case c >= '0' && c <= '9':
			t[c] = classDigit | classIdentCont
		case c == '$':
			t[c] = classIdentCont
		}
	}
	for _, c := range []byte(",()[].;:+-*/%^<>=~!@#&|`?") {
		t[c] = classSelf
	}
	return t
}()

// fold maps ASCII letters to lower case, like PostgreSQL's downcase_identifier. In a database with a
// single-byte encoding, PostgreSQL also converts bytes above 127, so names with such bytes are never trusted.
var fold = func() (t [256]byte) {
	for c := range t {
		t[c] = byte(c)
		if c >= 'A' && c <= 'Z' {
			t[c] = byte(c) + 'a' - 'A'
		}
	}
	return t
}()

// lexer converts one query string into a fingerprint.
type lexer struct {
	s     []byte
	out   []byte
	flags byte
	scs   bool // value of standard_conforming_strings
	// While verbatim is true, the fingerprint keeps the values of strings, the words true, false and null,
	// and all elements of lists. A DO statement turns it on, because its code is a string. A semicolon turns
	// it off again unless allVerbatim is true.
	verbatim, allVerbatim bool
	// If namesParameters is true, a parameter becomes a word such as $1 instead of a literal.
	namesParameters bool
	untyped         bool // the lexer has read a string constant or NULL

	// If recordOffsets is true, the lexer records where the semicolons and comments are in s.
	recordOffsets bool
	semicolons    []int
	comments      []span
}

// span is a range of offsets in a query string.
type span struct{ start, end int }

func (l *lexer) noteComment(start, end int) {
	if l.recordOffsets {
		l.comments = append(l.comments, span{start, end})
	}
}

// appendFingerprint appends the fingerprint of sql to dst, which must be empty.
func appendFingerprint(dst []byte, settings LexSettings, sql []byte) []byte {
	l := lexer{s: sql, out: dst, scs: settings.StandardConformingStrings}
	l.run()
	if !settings.SafeEncoding {
		l.flags |= flagUnsafeEncoding
		for _, c := range sql {
			if c >= 0x80 {
				l.flags |= flagUnsafeBytes
				break
			}
		}
	}
	return append(l.out, l.flags)
}

func (l *lexer) run() {
	s := l.s
	for i := 0; i < len(s); {
		c := s[i]
		switch k := class[c]; {
		case k&classSpace != 0:
			i++
		case k&classIdentStart != 0:
			i = l.word(i)
		case k&classDigit != 0:
			i = l.number(i)
		case k&classSelf != 0:
			i = l.self(i)
		case c == '\'':
			i = l.plainString(i + 1)
		case c == '"':
			i = l.quotedIdent(i + 1)
		case c == '$':
			i = l.dollar(i)
		default: // no SQL token starts with this byte
			l.flags |= flagBroken
			i++
		}
	}
}

// word reads an identifier, a keyword, or a string constant with a prefix such as E or B. It returns the
// offset after the token.
func (l *lexer) word(i int) int {
	s := l.s
	if i+1 < len(s) {
		switch next := s[i+1]; {
		case next == '\'':
			switch s[i] {
			case 'e', 'E':
				return l.quoted(i+2, true)
			case 'n', 'N':
				return l.plainString(i + 2)
			case 'b', 'B', 'x', 'X':
				return l.bitString(i + 2)
			}
		case next == '&' && (s[i] == 'u' || s[i] == 'U') && i+2 < len(s):
			switch s[i+2] {
			case '\'':
				end := l.quoted(i+3, false)
				if bytes.IndexByte(s[i:end], '\\') >= 0 { // Unicode escapes are not decoded, so the value may be any
					l.flags |= flagRelativeTime
				}
				return end
			case '"': // Unicode escapes are not decoded, so the real name is unknown
				l.flags |= flagUnicodeName
				return l.quotedIdent(i + 3)
			}
		}
	}
	name := s[i:]
	for n, c := range name {
		if class[c]&classIdentCont == 0 {
			name = name[:n]
			break
		}
	}
	// Growing the buffer once keeps the loop's variables in registers, which halves its instructions.
	start := len(l.out)
	out := slices.Grow(l.out, 1+len(name))[:start+1+len(name)]
	out[start] = tagWord
	folded := out[start+1:][:len(name)]
	for n, c := range name {
		folded[n] = fold[c]
	}
	l.out, i = out, i+len(name)
	switch n := len(out) - start; {
	case n == 3 && out[start+1] == 'd' && out[start+2] == 'o':
		l.verbatim = l.verbatim || start == 0 || out[start-1] == ';'
	case n == 8 && string(out[start+1:]) == "uescape":
		l.flags |= flagRelativeTime
	case (n == 5 || n == 6) && !l.verbatim:
		switch string(out[start+1:]) {
		case "null", "true", "false": // These reserved words are constants, except as a field name after a dot.
			if start == 0 || out[start-1] != '.' {
				l.out, l.untyped = out[:start], l.untyped || out[start+1] == 'n'
				l.literal()
			}
		}
	}
	return i
}

// number reads a numeric constant. Any characters that follow it without a space start the next token, as in
// PostgreSQL before version 15. Later versions report an error.
func (l *lexer) number(i int) int {
	s := l.s
	if s[i] == '0' && i+2 < len(s) {
		isDigit := func(byte) bool { return false }
		switch s[i+1] {
		case 'x', 'X':
			isDigit = func(c byte) bool {
				return class[c]&classDigit != 0 || c >= 'a' && c <= 'f' || c >= 'A' && c <= 'F'
			}
		case 'o', 'O':
			isDigit = func(c byte) bool { return c >= '0' && c <= '7' }
		case 'b', 'B':
			isDigit = func(c byte) bool { return c == '0' || c == '1' }
		}
		if end := digits(s, i+2, isDigit); end > i+2 {
			l.literal()
			return end
		}
	}
	isDigit := func(c byte) bool { return class[c]&classDigit != 0 }
	i = digits(s, i, isDigit)
	if i < len(s) && s[i] == '.' {
		i = digits(s, i+1, isDigit)
	}
	if i < len(s) && (s[i] == 'e' || s[i] == 'E') {
		j := i + 1
		if j < len(s) && (s[j] == '+' || s[j] == '-') {
			j++
		}
		if end := digits(s, j, isDigit); end > j {
			i = end
		}
	}
	l.literal()
	return i
}

// digits returns the offset after the run of digits that starts at i. Underscores between digits are allowed.
func digits(s []byte, i int, isDigit func(byte) bool) int {
	for i < len(s) {
		switch {
		case isDigit(s[i]):
			i++
		case s[i] == '_' && i+1 < len(s) && isDigit(s[i+1]):
			i += 2
		default:
			return i
		}
	}
	return i
}

// self reads a comment, a number that starts with a decimal point, or a one-character token.
func (l *lexer) self(i int) int {
	s := l.s
	c := s[i]
	if i+1 < len(s) {
		switch next := s[i+1]; {
		case c == '-' && next == '-':
			end := lineEnd(s, i+2)
			l.hint(s[i+2 : end])
			l.noteComment(i, end)
			return end
		case c == '/' && next == '*':
			return l.comment(i + 2)
		case c == '.' && class[next]&classDigit != 0:
			return l.number(i)
		}
	}
	if l.verbatim {
		l.verbatim = l.allVerbatim || c != ';'
	} else if c == ')' {
		// Collapse consecutive rows of constants, as in VALUES (1), (2), into one row, so that the number of
		// rows does not affect the fingerprint.
		if b := l.out; bytes.HasSuffix(b, []byte{'(', tagLiteral, ')', ',', '(', tagLiteral}) {
			l.out = b[:len(b)-4]
		}
	}
	if l.recordOffsets && c == ';' {
		l.semicolons = append(l.semicolons, i)
	}
	l.out = append(l.out, c)
	return i + 1
}

// literal appends a constant to the fingerprint. Unless l.verbatim is true, a comma-separated list of
// constants, including their signs, collapses into a single one.
func (l *lexer) literal() {
	b := l.out
	n := len(b)
	if l.verbatim {
		l.out = append(b, tagLiteral)
		return
	}
	if n >= 2 && (b[n-1] == '-' || b[n-1] == '+') && (b[n-2] == '(' || b[n-2] == ',') {
		n--
	}
	if n >= 2 && b[n-1] == ',' && b[n-2] == tagLiteral {
		l.out = b[:n-1]
		return
	}
	l.out = append(b[:n], tagLiteral)
}

// text replaces the literal at the end of the fingerprint with its string value. It does nothing unless the
// lexer is keeping the values of strings, as it does for DO.
func (l *lexer) text(value []byte) {
	if !l.verbatim || l.flags&flagBroken != 0 {
		return
	}
	l.out = append(l.out[:len(l.out)-1], tagText)
	l.out = append(l.out, value...)
	l.out = append(l.out, 0)
}

// comment skips a block comment, including nested ones. i is the offset after the opening delimiter.
func (l *lexer) comment(i int) int {
	s := l.s
	start := i
	for depth := 1; i+1 < len(s); {
		switch {
		case s[i] == '*' && s[i+1] == '/':
			i += 2
			if depth--; depth == 0 {
				l.hint(s[start : i-2])
				l.noteComment(start-2, i)
				return i
			}
		case s[i] == '/' && s[i+1] == '*':
			i += 2
			depth++
		default:
			i++
		}
	}
	l.flags |= flagBroken
	return len(s)
}

// hint sets a flag if the text of a comment is pgproxy:primary or pgproxy:standby.
func (l *lexer) hint(text []byte) {
	const prefix = "pgproxy:"
	text = bytes.TrimSpace(text)
	if len(text) < len(prefix) || !bytes.EqualFold(text[:len(prefix)], []byte(prefix)) {
		return
	}
	switch target := bytes.TrimSpace(text[len(prefix):]); {
	case bytes.EqualFold(target, []byte("primary")):
		l.flags |= flagHintPrimary
	case bytes.EqualFold(target, []byte("standby")):
		l.flags |= flagHintStandby
	}
}

// lineEnd returns the index of the next line break, or the length of s.
func lineEnd(s []byte, i int) int {
	if n := bytes.IndexAny(s[i:], "\r\n"); n >= 0 {
		return i + n
	}
	return len(s)
}

// plainString reads a string constant without the E prefix. i is the offset after the opening quote. If a
// backslash could escape a quote, the string is flagged as ambiguous regardless of
// standard_conforming_strings, because the setting may have changed since the server last reported it.
func (l *lexer) plainString(i int) int {
	end := l.quoted(i, !l.scs)
	escaped := false
	for _, c := range l.s[i:end] {
		if c == '\'' && escaped {
			l.flags |= flagAmbiguousString
			break
		}
		escaped = c == '\\' && !escaped
	}
	if l.verbatim && end > i {
		if value := l.s[i : end-1]; isSimpleString(value) {
			l.text(bytes.ReplaceAll(value, []byte("''"), []byte("'")))
		}
	}
	return end
}

// isSimpleString reports whether the contents of a string constant need no decoding other than doubled
// quotes. Such a constant has no backslash and is not continued on another line.
func isSimpleString(inside []byte) bool {
	for i := 0; i < len(inside); i++ {
		switch inside[i] {
		case 0, '\\':
			return false
		case '\'':
			i++
			if i == len(inside) || inside[i] != '\'' {
				return false
			}
		}
	}
	return true
}

// quoted reads a string constant, including any segments that continue it on later lines (manual, 4.1.2.1). i
// is the offset after the opening quote.
func (l *lexer) quoted(i int, backslash bool) int {
	s, start, encoded := l.s, i, false
	l.untyped = true
	for i < len(s) {
		switch c := s[i]; {
		case c == '\\' && backslash:
			i, encoded = i+2, true
		case c != '\'':
			i++
		case i+1 < len(s) && s[i+1] == '\'':
			i += 2
		default:
			if next := l.continuation(i + 1); next >= 0 {
				i, encoded = next, true
				continue
			}
			if encoded {
				l.noteEncodedTime(start, i, backslash)
			} else {
				l.noteRelativeTime(s[start:i])
			}
			l.literal()
			return i + 1
		}
	}
	l.flags |= flagBroken
	return len(s)
}

// bitString reads a constant of the form B'..' or X'..', in which quotes cannot be escaped. i is the offset
// after the opening quote.
func (l *lexer) bitString(i int) int {
	s := l.s
	for ; i < len(s); i++ {
		if s[i] != '\'' {
			continue
		}
		next := l.continuation(i + 1)
		if next < 0 {
			l.literal()
			return i + 1
		}
		i = next - 1
	}
	l.flags |= flagBroken
	return len(s)
}

// continuation checks whether the string constant that ended before i is continued. The segments must be
// separated by white space that includes a line break and may include line comments (whitespace_with_newline
// in scan.l). It returns the offset after the opening quote of the next segment, or -1.
func (l *lexer) continuation(i int) int {
	s := l.s
	newline := false
	for i < len(s) {
		switch c := s[i]; {
		case c == '\'':
			if newline {
				return i + 1
			}
			return -1
		case c == '\n' || c == '\r':
			newline = true
			i++
		case class[c]&classSpace != 0:
			i++
		case c == '-' && i+1 < len(s) && s[i+1] == '-':
			// A routing hint such as pgproxy:primary also counts in a comment between string segments. If the
			// string turns out not to be continued, the comment is read a second time, which is harmless.
			end := lineEnd(s, i+2)
			l.hint(s[i+2 : end])
			i = end
		default:
			return -1
		}
	}
	return -1
}

// quotedIdent reads a quoted identifier. i is the offset after the opening quote.
func (l *lexer) quotedIdent(i int) int {
	s := l.s
	out := append(l.out, tagQuoted)
	for ; i < len(s); i++ {
		switch c := s[i]; {
		case c == 0:
			l.flags |= flagBroken
		case c != '"':
			out = append(out, c)
		case i+1 < len(s) && s[i+1] == '"':
			out = append(out, '"')
			i++
		default:
			l.out = append(out, 0)
			return i + 1
		}
	}
	l.out = append(out, 0)
	l.flags |= flagBroken
	return len(s)
}

// dollar reads a parameter such as $1 or a dollar-quoted string constant.
func (l *lexer) dollar(i int) int {
	s := l.s
	j := i + 1
	if j < len(s) && class[s[j]]&classDigit != 0 {
		for j < len(s) && class[s[j]]&classDigit != 0 {
			j++
		}
		if l.namesParameters {
			l.out = append(append(l.out, tagWord), s[i:j]...)
		} else {
			l.literal()
		}
		return j
	}
	if j < len(s) && class[s[j]]&classIdentStart != 0 {
		for j < len(s) && class[s[j]]&classIdentCont != 0 && s[j] != '$' {
			j++
		}
	}
	if j >= len(s) || s[j] != '$' {
		l.flags |= flagBroken
		return i + 1
	}
	tag := s[i : j+1]
	end := bytes.Index(s[j+1:], tag)
	if end < 0 {
		l.flags |= flagBroken
		return len(s)
	}
	value := s[j+1 : j+1+end]
	l.noteRelativeTime(value)
	l.untyped = true
	l.literal()
	if l.verbatim && bytes.IndexByte(value, 0) < 0 {
		l.text(value)
	}
	return j + 1 + end + len(tag)
}
