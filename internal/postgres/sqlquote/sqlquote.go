// Package sqlquote quotes strings as SQL literals (PostgreSQL manual, "String Constants"). For identifiers,
// use pgx.Identifier.
package sqlquote

import (
	"fmt"
	"strings"
)

// Literal returns text as an SQL literal that has the same value with either setting of
// standard_conforming_strings. Non-ASCII bytes are not changed, so text must be in the client encoding.
func Literal(text string) string {
	quoted := "'" + strings.ReplaceAll(text, "'", "''") + "'"
	if strings.Contains(quoted, `\`) {
		return "E" + strings.ReplaceAll(quoted, `\`, `\\`)
	}
	return quoted
}

// ASCIILiteral is like Literal, but writes non-ASCII characters as Unicode escapes, so the result is valid in
// any client encoding. text must be UTF-8.
func ASCIILiteral(text string) string {
	if strings.IndexFunc(text, func(r rune) bool { return r >= 0x80 }) < 0 {
		return Literal(text)
	}
	var b strings.Builder
	b.WriteString("E'")
	for _, r := range text {
		switch {
		case r == '\'' || r == '\\':
			b.WriteRune(r)
			b.WriteRune(r)
		case r < 0x80:
			b.WriteRune(r)
		default:
			fmt.Fprintf(&b, `\U%08x`, r)
		}
	}
	b.WriteByte('\'')
	return b.String()
}

// Identifier returns name as a quoted identifier.
func Identifier(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }
