// Package textfile handles the encodings and line ends of text files that operators edit by hand.
package textfile

import (
	"errors"
	"iter"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ErrNUL is the error with which a parser rejects a NUL byte. The parser must not quote such a text, because it
// cannot recognize the secrets in it. The caller adds the file name.
var ErrNUL = errors.New("found a NUL byte: save the file as text in UTF-8")

// Decode returns the text of a file without its byte order mark, and converts it to UTF-8 if the mark is that of
// UTF-16. All other bytes stay as they are, even invalid UTF-8, because they may belong to a password.
//
// Do not decode a file of the server. PostgreSQL ignores no mark, and would read another text.
func Decode(data []byte) string {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), data) // Invalid UTF-16 becomes U+FFFD.
	return string(text)
}

// Entries yields the lines of a password list with their numbers, and skips those that contain only white space.
// A line ends with LF, CRLF or CR. In a line that begins with a double quote, as in PgBouncer's auth_file, a CR
// between quotes is part of the name or password.
func Entries(text string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		for number, rest := 1, text; rest != ""; number++ {
			line := rest[:lineLength(rest)]
			rest = strings.TrimPrefix(strings.TrimPrefix(rest[len(line):], "\r"), "\n")
			if strings.TrimSpace(line) != "" && !yield(number, line) {
				return
			}
		}
	}
}

// lineLength returns the length of the first line of text, without its line end.
func lineLength(text string) int {
	hasQuotes, quoted := strings.HasPrefix(strings.TrimLeft(text, " \t"), `"`), false
	for i := range len(text) {
		switch c := text[i]; {
		case c == '"':
			quoted = hasQuotes && !quoted
		case c == '\n', c == '\r' && !quoted:
			return i
		}
	}
	return len(text)
}
