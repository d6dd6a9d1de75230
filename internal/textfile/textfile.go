// Package textfile handles the encodings and line ends of text files that operators edit by hand.
package textfile

import (
	"bytes"
	"errors"
	"iter"
	"strings"
)

// ErrUTF16 is returned for a file in UTF-16. Its text explains how to convert the file; the caller adds the
// file name.
var ErrUTF16 = errors.New(`the file is in UTF-16 (Notepad calls it "Unicode"): save it as UTF-8, or convert it with iconv -f UTF-16 -t UTF-8`)

// UTF8 returns data without the UTF-8 byte order mark that some editors add. It returns ErrUTF16 if data
// appears to be UTF-16.
func UTF8(data []byte) ([]byte, error) {
	marked := bytes.HasPrefix(data, []byte{0xFF, 0xFE}) || bytes.HasPrefix(data, []byte{0xFE, 0xFF})
	// UTF-16 without a byte order mark is recognizable because an ASCII character has one zero byte.
	if marked || len(data) >= 2 && (data[0] == 0) != (data[1] == 0) {
		return nil, ErrUTF16
	}
	return bytes.TrimPrefix(data, []byte("\ufeff")), nil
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
