// Package textfile checks the encoding of text files that operators edit by hand.
package textfile

import (
	"bytes"
	"errors"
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
