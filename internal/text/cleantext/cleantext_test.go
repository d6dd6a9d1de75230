package cleantext

import (
	"strings"
	"testing"
)

func TestClean(t *testing.T) {
	for _, tt := range []struct{ in, name, message, application, hex string }{
		{"billing 1", "billing 1", "billing 1", "billing 1", "billing 1"},
		{"café", "café", "café", "caf??", `caf\xc3\xa9`},
		{"caf\xe9\x1b[m", "caf??[m", "caf??[m", "caf??[m", `caf\xe9\x1b[m`},
		{"a\nb\u009b\u202e", "a?b??", "a b??", "a?b?????", `a\x0ab\xc2\x9b\xe2\x80\xae`},
	} {
		got := [...]string{Name(tt.in), Message(tt.in), ApplicationName(tt.in, false), ApplicationName(tt.in, true)}
		if want := [...]string{tt.name, tt.message, tt.application, tt.hex}; got != want {
			t.Errorf("%q: got %q, want %q", tt.in, got, want)
		}
	}
	long := strings.Repeat("é", 100)
	if got := ApplicationName(long, false); got != strings.Repeat("?", 62) {
		t.Errorf("a long name: %q", got)
	}
	if got := ApplicationName(long, true); len(got) != maxName {
		t.Errorf("a long name in hex: %q", got)
	}
}
