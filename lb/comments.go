package lb

import (
	"bytes"
	"strings"
)

// WithoutComments returns sql with a space in place of each comment. It returns sql itself if there is none.
// The result is valid under all LexSettings, because the comments that follow ambiguous text are kept (see
// [DependsOnLexSettings]). sql may be the beginning of a query string.
func WithoutComments(sql []byte) []byte {
	if !bytes.Contains(sql, []byte("/*")) && !bytes.Contains(sql, []byte("--")) {
		return sql
	}
	l := lexer{s: sql, scs: true, recordOffsets: true}
	l.run()
	out, from := make([]byte, 0, len(sql)), 0
	for _, c := range l.comments {
		if ambiguous(sql[from:c.start]) {
			break
		}
		out, from = append(append(out, sql[from:c.start]...), ' '), c.end
	}
	return append(out, sql[from:]...)
}

// DependsOnLexSettings reports whether the tokens of sql may depend on standard_conforming_strings or
// client_encoding.
func DependsOnLexSettings(sql []byte) bool { return ambiguous(sql) && ambiguous(WithoutComments(sql)) }

// ambiguous reports whether text has a quote that a backslash may escape, or punctuation that may be the second
// byte of a character in an encoding such as SJIS.
func ambiguous(text []byte) bool {
	for i := 1; i < len(text); i++ {
		if text[i-1] == '\\' && text[i] == '\'' || text[i-1] >= 0x80 && strings.IndexByte("@[\\]^`{|}~", text[i]) >= 0 {
			return true
		}
	}
	return false
}

// Mentions reports whether sql contains text outside its comments, ignoring case. Unlike a Verdict, it sees the
// contents of strings. text must be in lower case.
func Mentions(sql []byte, text string) bool {
	return containsFold(sql, text) && containsFold(WithoutComments(sql), text)
}

// containsFold reports whether s contains text, ignoring the case of ASCII letters.
func containsFold(s []byte, text string) bool {
	underscore := strings.IndexByte(text, '_') // has no case, so a fast search can skip to it
	for ; len(s) >= len(text); s = s[1:] {
		if underscore >= 0 {
			skip := bytes.IndexByte(s[underscore:], '_')
			if skip < 0 || len(s)-skip < len(text) {
				return false
			}
			s = s[skip:]
		}
		n := 0
		for n < len(text) && fold[s[n]] == text[n] {
			n++
		}
		if n == len(text) {
			return true
		}
	}
	return false
}
