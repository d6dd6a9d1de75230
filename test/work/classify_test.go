package work

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
)

// A shape is a template for a query string of variable size: start, n times open, middle, n times close, and
// end. In the repeated parts, # stands for the number of the repetition and ~ for the next number.
type shape struct{ start, open, middle, close, end string }

func (s shape) text(n int) []byte {
	return []byte(s.start + repeat(s.open, n) + s.middle + repeat(s.close, n) + s.end)
}

func numbered(fragment string, i int) string {
	const first = 100_000 // This offset gives all numbers the same length.
	return strings.ReplaceAll(strings.ReplaceAll(fragment, "#", strconv.Itoa(first+i)), "~", strconv.Itoa(first+i+1))
}

func repeat(fragment string, n int) string {
	var b strings.Builder
	for i := range n {
		b.WriteString(numbered(fragment, i))
	}
	return b.String()
}

// inDo returns the shape as the body of a DO statement.
func (s shape) inDo() shape {
	s.start, s.end = "DO $do$ BEGIN "+s.start, s.end+"; END $do$"
	return s
}

// knownShapes lists inputs that are known to risk quadratic or exponential work, alone or inside DO.
var knownShapes = []shape{
	{open: "EXPLAIN ", middle: "SELECT 1"},
	{open: "PREPARE a AS ", middle: "SELECT 1"},
	{start: "SELECT ", open: "a.", middle: "b"},
	{start: "SELECT ", open: "f(1) "},
	{start: "SELECT ", open: "(SELECT ", middle: "1", close: " FROM t)"},
	{start: "SELECT 1 ", open: "FROM t "},
	{start: "SELECT 1 FROM t ", open: "TABLESAMPLE m (1) "},
	{start: "SELECT ", open: "set_config('app.k#', '1', false), ", middle: "1"},
	{start: "SELECT ", open: "set_config(", middle: "1", close: ")"},
	{start: "DELETE FROM t ", open: "USING u "},
	{open: "INSERT INTO t# VALUES (1) ON CONFLICT DO UPDATE SET a = 1 "},
	{open: "TRUNCATE t "},
	{open: "TRUNCATE t, "},
	{start: "CREATE VIEW v ", open: "AS SELECT "},
	{start: "SET ", open: "a.", middle: "b = 1"},
	{start: "ALTER ROLE r SET ", open: "set.", middle: "b = 1"},
	{open: "SET a = 1 "},
	{open: "BEGIN CREATE "},
	{open: "DO LANGUAGE plpgsql "},
	{open: "EXECUTE a "},
	{open: "EXECUTE v#; v# := 'SELECT 1'; "},
	{open: "sql := 'SELECT 1'; EXECUTE sql; "},
	{start: "EXECUTE a; ", open: "a := "},
	{start: "EXECUTE a; PERFORM ", open: "a, "},
	{start: "EXECUTE ", open: "(", middle: "a", close: ")"},
	{start: "EXECUTE v100000; ", open: "v# := v~; "},
	{open: "ON " + strings.Repeat("x", 64) + "(1) "},
}

// fragments are the parts of random shapes.
var fragments = strings.Split(`SELECT|SELECT 1|FROM|FROM t|t|t#|a|a#|a.|.|,|;|(|)|[|]|f(|f(1)|count(*)|1|'x'|$1|"A"|::|::int|=|:=|+|*|`+
	`AS|AS (|WITH|WITH a AS (|RECURSIVE|VALUES (|TABLE|JOIN|USING|ON|ONLY|LATERAL|IN (|CASE WHEN|THEN|END|UNION|ORDER BY|FOR UPDATE|`+
	`INSERT INTO|INTO|UPDATE|DELETE FROM|MERGE INTO|DO UPDATE|DEFAULT|TRUNCATE|COPY|TO STDOUT|TABLESAMPLE|extract(|CAST(|OVER (|`+
	`EXPLAIN|ANALYZE|PREPARE|PREPARE p# AS|EXECUTE|EXECUTE a|EXECUTE p#|DEALLOCATE|DECLARE|FETCH|CALL|DO|LANGUAGE|BEGIN|ATOMIC|COMMIT|`+
	`SET|SET a.b# =|SET LOCAL|RESET|TRANSACTION|READ WRITE|SAVEPOINT|LISTEN|LOCK|CREATE|CREATE FUNCTION|ALTER|GRANT|TEMP|`+
	`set_config(|set_config('a.b#', '1', true)|format(|'SELECT 1'|a :=|a# := a~|RAISE|LOOP|/*|*/|--|$$|$a#$|'|E'\|"|U&"|`+"\n", "|")

var starts = []string{
	"", "", "SELECT ", "SELECT 1 FROM t ", "WITH ", "INSERT INTO t ", "UPDATE t SET ", "EXPLAIN ", "PREPARE p AS ", "EXECUTE p ", "COPY (",
	"CREATE TABLE u ", "CREATE FUNCTION g() BEGIN ATOMIC ", "ALTER ROLE r ", "SET ", "CALL ", "DECLARE ", "EXECUTE a; ", "BEGIN ",
}

func randomShape(r *rand.Rand) shape {
	phrase := func(least, most int) string {
		var b strings.Builder
		for range least + r.IntN(most-least+1) {
			b.WriteString(fragments[r.IntN(len(fragments))] + " ")
		}
		return b.String()
	}
	s := shape{start: starts[r.IntN(len(starts))], open: phrase(1, 4), middle: phrase(0, 2), close: phrase(0, 1)}
	s.close += strings.Repeat(")", max(0, strings.Count(s.open+s.close, "(")-strings.Count(s.open+s.close, ")")))
	s.end = strings.Repeat(")", strings.Count(s.start+s.middle, "("))
	if r.IntN(3) == 0 {
		return s.inDo()
	}
	return s
}

var (
	lexSettings = lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}
	catalog     = lbtest.Catalog(lbtest.Schema{
		Tables:    []string{"t", "u"},
		Functions: []lbtest.Function{{Name: "count"}, {Name: "f"}, {Name: "format"}, {Name: "set_config", Volatile: true, Argument: true}},
	})
)

func newClassifier(t *testing.T) *lb.Classifier {
	t.Helper()
	cfg := lb.Default()
	cfg.CacheSize = 0
	c, err := lb.NewClassifier(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// classify makes all the calls to package lb that a session makes for a query string.
func classify(c *lb.Classifier, sql []byte) *lb.Verdict {
	v := c.Classify(catalog, lexSettings, sql, new(lb.Scratch))
	if v.Effects&lb.EffectSetConfig != 0 {
		lb.SetConfig(sql, lexSettings)
	}
	if v.Steps {
		lb.Steps(sql)
	}
	return v
}

func TestClassificationIsLinear(t *testing.T) {
	var all []shape
	for _, s := range knownShapes {
		all = append(all, s, s.inDo())
	}
	r := newRand(t)
	for range *shapes {
		all = append(all, randomShape(r))
	}
	c := newClassifier(t)
	for _, s := range all {
		wantLinear(t, fmt.Sprintf("%+q", s), 200, func(n int) func() {
			sql := s.text(n)
			return func() { classify(c, sql) }
		})
	}
}

func TestFindingConstantsIsLinear(t *testing.T) {
	const where = "SELECT 1 FROM t WHERE "
	all := []shape{
		{start: where, open: "a.", middle: "b = 1"},
		{start: where + "a ", open: "=-", middle: "1"},
		{start: where + "a IN (", open: "'#', -#, ", middle: "1)"},
		{start: where, open: "a IN (SELECT 1 FROM t WHERE b = # AND ", middle: "true", close: ")"},
	}
	for r := newRand(t); len(all) < *shapes; {
		s := randomShape(r)
		s.start = where + s.start
		all = append(all, s)
	}
	for _, s := range all {
		wantLinear(t, fmt.Sprintf("%+q", s), 200, func(n int) func() {
			sql := s.text(n)
			return func() { new(lb.Constants).Find(sql, lexSettings) }
		})
	}
}

// TestClassificationIsBounded checks the steps, heap and stack needed to classify query strings of 1 MB, the
// longest that a session buffers.
func TestClassificationIsBounded(t *testing.T) {
	const (
		size     = 1 << 20
		maxSteps = 50_000_000
		maxBytes = 64 << 20
		maxStack = 16 << 20
	)
	c := newClassifier(t)
	for _, s := range []shape{
		{start: "SELECT ", open: "(", middle: "1", close: ")"},
		{start: "SELECT ", open: "f(1)"},
		{open: "a;"},
		shape{start: "PERFORM ", open: "(", middle: "1", close: ")"}.inDo(),
		shape{start: "EXECUTE v100000; ", open: "v#:=v~;"}.inDo(),
		shape{start: "EXECUTE v100000; ", open: "v#:=v~; v#:=v~;"}.inDo(), // This shape has 2^n paths.
	} {
		if t.Failed() {
			return // The next shape might never finish.
		}
		// At a tenth of the size, the input stays within the classifier's work budget, so all its passes run.
		for _, bytes := range []int{size, size / 10} {
			sql := s.text(bytes / len(numbered(s.open+s.close, 0)))
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			w := measure(func() { classify(c, sql) })
			runtime.ReadMemStats(&after)
			if stack := int64(after.StackInuse) - int64(before.StackInuse); w.steps > maxSteps || w.bytes > maxBytes || stack > maxStack {
				t.Errorf("%+q: %d bytes of text take %d steps, %d bytes of heap and %d of stack", s, len(sql), w.steps, w.bytes, stack)
			}
		}
	}
}
