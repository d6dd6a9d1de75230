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

// ErrBinary is returned for a file that is not text. The caller adds the file name.
var ErrBinary = errors.New("the file is not text: it may be encrypted or compressed")

// UTF8 returns data without the UTF-8 byte order mark that some editors add. It returns ErrUTF16 if data
// appears to be UTF-16, and ErrBinary if only its first character does.
func UTF8(data []byte) ([]byte, error) {
	if bytes.HasPrefix(data, []byte{0xFF, 0xFE}) || bytes.HasPrefix(data, []byte{0xFE, 0xFF}) {
		return nil, ErrUTF16
	}
	// UTF-16 without a byte order mark is recognizable because an ASCII character has one zero byte.
	if len(data) < 2 || (data[0] == 0) == (data[1] == 0) {
		return bytes.TrimPrefix(data, []byte("\ufeff")), nil
	}
	// The keys and punctuation of a text are ASCII, whatever the language of its comments.
	ascii := 0
	for i := bytes.IndexByte(data, 0); i < len(data); i += 2 {
		if data[i] == 0 {
			ascii++
		}
	}
	if characters := len(data) / 2; ascii*3 <= characters {
		return nil, ErrBinary
	}
	return nil, ErrUTF16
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
