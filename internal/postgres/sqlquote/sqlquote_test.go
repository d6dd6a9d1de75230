package sqlquote

import "testing"

func TestLiteral(t *testing.T) {
	for _, tt := range []struct{ text, literal, ascii string }{
		{`pgproxy`, `'pgproxy'`, `'pgproxy'`},
		{`O'Hara "x"`, `'O''Hara "x"'`, `'O''Hara "x"'`},
		{`a\'b`, `E'a\\''b'`, `E'a\\''b'`},
		{`é\'`, `E'é\\'''`, `E'\U000000e9\\'''`},
		{`é`, `'é'`, `E'\U000000e9'`},
	} {
		if got := Literal(tt.text); got != tt.literal {
			t.Errorf("Literal(%q) = %s, want %s", tt.text, got, tt.literal)
		}
		if got := ASCIILiteral(tt.text); got != tt.ascii {
			t.Errorf("ASCIILiteral(%q) = %s, want %s", tt.text, got, tt.ascii)
		}
	}
}
