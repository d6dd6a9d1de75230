// Package cleantext makes text from clients and servers safe to display. Every result is a single line of
// valid UTF-8 without control characters.
package cleantext

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// maxName is the maximum length of a name in PostgreSQL (NAMEDATALEN - 1), in bytes.
const maxName = 63

// Name replaces each unprintable character and each invalid UTF-8 byte in s with a question mark.
func Name(s string) string { return strings.Map(printable, s) }

// Message is like Name, but replaces line breaks and other white space with spaces.
func Message(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsSpace(r) {
			return ' '
		}
		return printable(r)
	}, s)
}

func printable(r rune) rune {
	if r == utf8.RuneError || !strconv.IsPrint(r) {
		return '?'
	}
	return r
}

// ApplicationName returns an application_name as pg_stat_activity shows it in a UTF-8 database. It truncates
// the name to 63 bytes and replaces each byte that is not printable ASCII with a question mark. If hex is
// true, the replacement is \xNN instead, as in PostgreSQL 16 and later (check_application_name,
// pg_clean_ascii).
func ApplicationName(s string, hex bool) string {
	if len(s) <= maxName && !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r > '~' }) {
		return s
	}
	var b []byte
	for _, c := range []byte(clip(s)) {
		switch {
		case c >= ' ' && c <= '~':
			b = append(b, c)
		case hex:
			b = fmt.Appendf(b, `\x%02x`, c)
		default:
			b = append(b, '?')
		}
	}
	return string(b[:min(len(b), maxName)])
}

// clip truncates s to at most maxName bytes, at a character boundary. Like PostgreSQL's pg_mbcliplen, it
// derives the length of a character from its first byte.
func clip(s string) string {
	if len(s) <= maxName {
		return s
	}
	for end := 0; ; {
		size := 1
		switch c := s[end]; {
		case c&0xe0 == 0xc0:
			size = 2
		case c&0xf0 == 0xe0:
			size = 3
		case c&0xf8 == 0xf0:
			size = 4
		}
		if end+size > maxName {
			return s[:end]
		}
		end += size
	}
}
