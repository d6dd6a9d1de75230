package core

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

func TestBoundInteger(t *testing.T) {
	// The first parameter is the text 12, and the second the binary smallint 258.
	const bind = "\x00\x00" + "\x00\x02\x00\x00\x00\x01" + "\x00\x02" + "\x00\x00\x00\x0212" + "\x00\x00\x00\x02\x01\x02"
	for n, want := range []string{"", "12", "258", ""} {
		if got := boundInteger([]byte(bind), nil, n); got != want {
			t.Errorf("parameter %d is %q, want %q", n, got, want)
		}
	}
	for size := range len(bind) {
		if got := boundInteger([]byte(bind[:size]), nil, 2); got != "" {
			t.Errorf("parameter 2 in the first %d bytes is %q, want none", size, got)
		}
	}
	texts := &statement{parse: pgwire.AppendParse(nil, "", "", []uint32{25, 25})}
	if got := boundInteger([]byte(bind), texts.declaredTypes(), 2); got != "" {
		t.Errorf("a binary parameter of type text is %q, want none", got)
	}
}
