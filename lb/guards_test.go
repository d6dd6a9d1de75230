package lb_test

import (
	"testing"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
)

var guardLexing = lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}

func TestKeyGuards(t *testing.T) {
	const sql = `SELECT a FROM S."T""" t WHERE t.Id = $1 AND Äb = 2 AND c = true /* it's */`
	want := lb.Guards{
		Columns: `SELECT pgproxy_guard, NULL::"s"."T""", pgproxy_guard."id", pgproxy_guard.Äb, pgproxy_guard."c" FROM "s"."T""" pgproxy_guard`,
		Name:    `SELECT $1::"s"."T""" AS pgproxy_guard`,
	}
	if got, ok := lb.KeyGuards([]byte(sql), guardLexing); !ok || got != want {
		t.Errorf("KeyGuards(%q) = %q, %v, want %q", sql, got, ok, want)
	}
	for _, value := range []string{"'a'", "E'a'", "$$a$$", "N'a'", "NULL", "-$2"} {
		if _, ok := lb.KeyGuards([]byte("SELECT * FROM t WHERE id = $1 AND a = "+value), guardLexing); ok {
			t.Errorf("KeyGuards accepts the value %s, want it to be refused", value)
		}
	}
}

func TestTableGuards(t *testing.T) {
	catalog := lbtest.Catalog(lbtest.Schema{Tables: []string{"t", "u"}})
	for sql, want := range map[string]string{
		"SELECT $1": "",
		"SELECT extract(day FROM a) FROM t JOIN s.u USING (a), f($1) WHERE b IN (SELECT b FROM t)": `SELECT * FROM "t" pgproxy_guard_1, "s"."u" pgproxy_guard_2`,
		"WITH c AS (SELECT * FROM t WHERE a = $1) TABLE c":                                         `SELECT * FROM "t" pgproxy_guard_1`,
		"WITH t AS (SELECT * FROM t WHERE a = $1) SELECT * FROM t":                                 "refused",
	} {
		got, ok := catalog.TableGuards([]byte(sql), guardLexing)
		if !ok {
			got.Columns = "refused"
		}
		if got != (lb.Guards{Columns: want}) {
			t.Errorf("TableGuards(%q) = %q, want %q", sql, got, want)
		}
	}
}
