package lb

import (
	"strings"
	"testing"
)

func TestSummary(t *testing.T) {
	standard := LexSettings{StandardConformingStrings: true, SafeEncoding: true}
	for sql, want := range map[string]string{
		`SELECT a.b, "X y" FROM t WHERE id >= 5 AND n IN (1, -2, $3)`: `select a.b, "X y" from t where id >= ? and n in (?)`,
		`insert into t values ('a'::text); COMMIT`:                    `insert into t values (?::text); commit`,
		"SELECT " + strings.Repeat("ab, ", 100) + "c":                 ("select " + strings.Repeat("ab, ", 100))[:maxSummary] + "...",
	} {
		if got := summarize(appendFingerprint(nil, standard, []byte(sql))); got != want {
			t.Errorf("%s: got %q, want %q", sql, got, want)
		}
	}
}

// TestSummaryHasNoConstant puts each way to write a value into each place for one.
func TestSummaryHasNoConstant(t *testing.T) {
	values := []string{
		`'secret'`, `E'a\' secret'`, `'a'' secret'`, `'a\' secret'`, `$$secret$$`, `$x$ $$ secret $x$`, `U&'secret'`, `N'secret'`, "'a'\n'secret'",
		`X'4711'`, `4711`, `1.4711e3`, `0x4711`, `1_4711`, `'secret`, `$$secret`, `1 /* /* */ secret */`, "1 -- secret\n", "'\x95\x5c' secret'",
	}
	places := []string{`SELECT %`, `ALTER ROLE a PASSWORD %`, `DO %`, `DO $o$ BEGIN PERFORM %; END $o$`, `SET a.b = %; SELECT f(%, %)`, `COPY t FROM PROGRAM %`}
	for _, value := range values {
		for _, place := range places {
			for _, settings := range []LexSettings{{true, true, ""}, {false, true, ""}, {true, false, ""}, {false, false, ""}} {
				sql := strings.ReplaceAll(place, "%", value)
				if got := summarize(appendFingerprint(nil, settings, []byte(sql))); strings.Contains(got, "secret") || strings.Contains(got, "4711") {
					t.Errorf("%q with %+v: %q", sql, settings, got)
				}
			}
		}
	}
}
