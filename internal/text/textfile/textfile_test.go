package textfile

import (
	"errors"
	"testing"
)

func TestUTF8(t *testing.T) {
	for _, c := range []struct {
		data, text string
		err        error
	}{
		{"", "", nil},
		{"a", "a", nil},
		{"größe", "größe", nil},
		{"\ufeffa: 1", "a: 1", nil},
		{"\xff\xfea\x00:\x00", "", ErrUTF16},
		{"\xfe\xff\x00a\x00:", "", ErrUTF16},
		{"a\x00:\x00", "", ErrUTF16},
		{"\x00a\x00:", "", ErrUTF16},
		{"#\x00 \x00\x1f\x04\x40\x04\x38\x04", "", ErrUTF16}, // a comment in Cyrillic
		{"\x00GITCRYPT\x00\x9c\x11", "", ErrBinary},
		{"\x07\x00\xe3\x5a\x81\x02", "", ErrBinary},
	} {
		if text, err := UTF8([]byte(c.data)); string(text) != c.text || !errors.Is(err, c.err) {
			t.Errorf("UTF8(%q) = %q, %v; want %q, %v", c.data, text, err, c.text, c.err)
		}
	}
}
