package lb

import (
	"fmt"
	"strings"
	"testing"
)

// marked returns sql with brackets around each constant that Find lists, or "unchanged" if Find refuses sql.
func marked(sql string, settings LexSettings) string {
	var c Constants
	if !c.Find([]byte(sql), settings) {
		return "unchanged"
	}
	for i := len(c.List) - 1; i >= 0; i-- {
		at := c.List[i]
		sql = sql[:at.Start] + "«" + sql[at.Start:at.End] + "»" + sql[at.End:]
	}
	return sql
}

var usualLexing = LexSettings{StandardConformingStrings: true, SafeEncoding: true}

// markedConstants lists reads in the notation of marked.
var markedConstants = []string{
	"SELECT 1", "TABLE t", "VALUES (1)", "SELECT * FROM t WHERE a = «1»;", "(SELECT 1 FROM t WHERE a=«1») ORDER BY 1",
	`SELECT 1 FROM t WHERE ("t"."a" <> «'x'» AND s.t.b != «2») OR NOT date<=«.5» LIMIT 21 OFFSET 3`,
	"SELECT 1 FROM t WHERE a < «-1» AND a>«-2» AND a>=«-3.5e-1» AND a=«'it''s'»AND a = /* c */ «''» -- d",
	"SELECT 1 FROM t WHERE a IN («1», «-2», «'3'», 4 + 4, NULL, «'5'»::date) AND b NOT IN («6»)",
	"SELECT 1 FROM t WHERE a > «'2020-01-01'»::timestamptz AND b = «'1'»::UUID",
	"SELECT 1 FROM t JOIN u ON u.a = «1» LEFT JOIN (v JOIN w ON b = «2») ON (c = «3»), x WHERE d = «4» GROUP BY 1",
	"WITH c AS (SELECT 1 FROM t WHERE a = «1») SELECT 2 FROM (SELECT 3 FROM c WHERE b = «2») s WHERE c IN (SELECT 4, 5 FROM u WHERE d = «3»)",
	"SELECT 1 FROM t WHERE a = «1» GROUP BY a UNION SELECT 2 FROM t WHERE t.order = «2» /* pgproxy: primary */",

	// not the whole right side of a comparison with a column
	"SELECT 1 FROM t WHERE a = 1 + 1 AND a + b = 2 AND 3 = a AND f(a) = 4 AND a = f(5) AND a = - 6 AND a = +7 AND a::int = 8 AND (a).b = 9",
	`SELECT 1 FROM t WHERE a = 'x' COLLATE "C" AND a LIKE 'y' AND a BETWEEN 1 AND 2 AND a = 3 IS TRUE AND a <=> 4 AND a @> '5' AND a = ANY ('{6}')`,
	"SELECT 1 FROM t WHERE f(a) IN (1) AND (a, b) IN ((2, 3)) AND a IN (VALUES (4), (5)) AND a IN (SELECT b FROM u ORDER BY 1, 2)",
	// other forms
	`SELECT 1 FROM t WHERE a = E'x' AND a = 'y\z' AND a = $$z$$ AND a = B'1' AND a = N'n' AND a = U&'u' AND a = true AND a = date '2020-01-01' AND a = 'x'` + "\n'y'",
	"SELECT 1 FROM t WHERE a = '1'::interval hour AND a = '2'::timestamp(0) AND a = '3'::time with time zone AND a = '4'::varchar AND a = 5::date AND a = '6'::date[]",
	// clauses whose expressions PostgreSQL matches
	"SELECT (a = 1), (SELECT b FROM u WHERE c = 2), count(*) FILTER (WHERE a = 3) FROM t",
	"SELECT DISTINCT ON (a = 1) a IS DISTINCT FROM (SELECT b FROM u WHERE c = 2), 1 AS from, (SELECT b FROM u WHERE c = 3), t.where, (a = 4) FROM t",
	"SELECT 1 FROM t GROUP BY ROLLUP ((SELECT b FROM u WHERE c = 1)) HAVING a = 2 AND EXISTS (SELECT FROM u JOIN v ON b = 3) WINDOW w AS (ORDER BY (a = 4))",
	"SELECT 1 FROM t ORDER BY a IS DISTINCT FROM (SELECT b FROM u WHERE c IN (1))",
	"SELECT 1 FROM t WHERE EXISTS (SELECT (a = 1) FROM u WHERE b = «2» ORDER BY (c = 3))",
}

func TestFindConstants(t *testing.T) {
	for _, want := range markedConstants {
		if got := marked(strings.NewReplacer("«", "", "»", "").Replace(want), usualLexing); got != want {
			t.Errorf("Find marks\n%s, want\n%s", got, want)
		}
	}
	for _, condition := range []string{
		"b = $1", "b = 1and c", "b !=-1", "b = 0x1F", "b = 1_000", "b = 1e", "b = 'now'", `b = 'a\'`, `U&"b" = 1`, "b = 'open", `"open`, "b) = 1", "b = \\", "b = $",
		"b IN (SELECT name FROM pg_cursors)", `b IN (TABLE "pg_cursors")`,
	} {
		if got := marked("SELECT 1 FROM t WHERE a = 1 AND "+condition, usualLexing); got != "unchanged" {
			t.Errorf("Find marks %s, want no change", got)
		}
	}
	for _, sql := range []string{"EXPLAIN SELECT 1 FROM t WHERE a = 1", "COPY (SELECT 1 FROM t WHERE a = 1) TO STDOUT", "SHOW a", ""} {
		if got := marked(sql, usualLexing); got != "unchanged" {
			t.Errorf("Find marks %q, want no change", got)
		}
	}
	if got := marked("SELECT 1 FROM t WHERE a = 1", LexSettings{StandardConformingStrings: true}); got != "unchanged" {
		t.Errorf("Find marks %s in an unsafe encoding, want no change", got)
	}
}

func TestConstantValues(t *testing.T) {
	for constant, want := range map[string]string{
		"0": "23 0", "-0": "23 -0", "2147483647": "23 2147483647", "2147483648": "20 2147483648", "-2147483648": "23 -2147483648",
		"-2147483649": "20 -2147483649", "-9223372036854775808": "20 -9223372036854775808", "9223372036854775808": "1700 9223372036854775808",
		"000000000000000000000001": "23 000000000000000000000001", "1.": "1700 1.", "0.0": "1700 0.0", "0e0": "1700 0e0",
		"''": "705 ", "''''": "705 '", "'a''''b'''": "705 a''b'",
	} {
		var c Constants
		sql := []byte("SELECT FROM t WHERE a = " + constant)
		if !c.Find(sql, usualLexing) || len(c.List) != 1 {
			t.Errorf("%s: Find lists %v, want one constant", constant, c.List)
		} else if got := fmt.Sprintf("%d %s", c.List[0].Type, c.List[0].AppendValue(nil, sql)); got != want {
			t.Errorf("%s has the type and value %q, want %q", constant, got, want)
		}
	}
}

// FuzzConstants checks that parameters in place of the constants leave the other tokens unchanged.
func FuzzConstants(f *testing.F) {
	for _, sql := range markedConstants {
		f.Add(strings.NewReplacer("«", "", "»", "").Replace(sql))
	}
	f.Fuzz(func(t *testing.T, sql string) {
		var c Constants
		if !c.Find([]byte(sql), usualLexing) {
			return
		}
		replaced, from := "", 0
		for _, at := range c.List {
			at.AppendValue(nil, []byte(sql))
			if sql[at.Start] == '-' { // a fingerprint may keep the sign
				at.Start++
			}
			replaced, from = replaced+sql[from:at.Start]+"$1 ", at.End
		}
		replaced += sql[from:]
		if got, want := appendFingerprint(nil, usualLexing, []byte(replaced)), appendFingerprint(nil, usualLexing, []byte(sql)); string(got) != string(want) {
			t.Errorf("%q has the fingerprint %q, want that of %q, %q", replaced, got, sql, want)
		}
	})
}

func TestValidControl(t *testing.T) {
	c, err := NewClassifier(Default())
	if err != nil {
		t.Fatal(err)
	}
	for want, all := range map[bool][]string{
		true: {
			"COMMIT", "end work;", "ROLLBACK TRANSACTION -- a", "ABORT", "SAVEPOINT a", `SAVEPOINT "select"`, "RELEASE a", `RELEASE SAVEPOINT "s1_x2"`,
			"ROLLBACK WORK TO SAVEPOINT a", "ROLLBACK TO savepoint",
		},
		false: {
			"COMMIT AND CHAIN", "COMMIT now", "COMMIT PREPARED 'a'", "COMMIT; COMMIT", "COMMIT /* open", "ABORT TO a", "SAVEPOINT", "SAVEPOINT select", "SAVEPOINT left",
			`SAVEPOINT ""`, "SAVEPOINT a b", "SAVEPOINT é", "SAVEPOINT " + strings.Repeat("a", 64), `SAVEPOINT U&"a"`, "PREPARE TRANSACTION 'a'", "BEGIN",
		},
	} {
		for _, sql := range all {
			if got := c.Classify(nil, usualLexing, []byte(sql), new(Scratch)).ValidControl; got != want {
				t.Errorf("%s: ValidControl = %v, want %v", sql, got, want)
			}
		}
	}
}
