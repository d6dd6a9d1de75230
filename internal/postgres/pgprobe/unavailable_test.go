package pgprobe

import (
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestUnavailable(t *testing.T) {
	for _, c := range []struct {
		code, file string
		want       bool
	}{
		{"0A000", "walreceiver.c", true},
		{"P0001", "pl_exec.c", true},
		{"42501", "aclchk.c", true},
		{"42501", "xlogfuncs.c", true},
		{"42501", "slru.c", false},
		{"57014", "postgres.c", false},
		{"53200", "mcxt.c", false},
	} {
		if got := Unavailable(&pgconn.PgError{Code: c.code, File: c.file, Message: "no"}) != ""; got != c.want {
			t.Errorf("SQLSTATE %s from %s: unavailable = %v, want %v", c.code, c.file, got, c.want)
		}
	}
}
