package lb

import (
	"strings"
	"testing"
)

// TestBudget checks that large ordinary queries are classified, and that a query that exceeds the budget gets
// a conservative verdict.
func TestBudget(t *testing.T) {
	c, cat := newTestClassifier(t, Default()), testCatalog()
	for _, test := range []struct {
		name, sql       string
		unread, unknown bool
	}{
		{"constants", "INSERT INTO t VALUES " + strings.Repeat("(1, 'a'), ", 100_000) + "(1, 'a')", false, false},
		{"a script", strings.Repeat("UPDATE t SET a = 1 WHERE b = 2; ", 5000), false, false},
		{"a migration", "DO $$ DECLARE s text; BEGIN " + strings.Repeat("s := 'UPDATE t SET a = 1'; EXECUTE s; ", 1000) + "END $$", false, false},
		{"many tokens", "SELECT " + strings.Repeat("a + ", maxTokens) + "1;", true, false},
		{"with set_config", "SELECT " + strings.Repeat("a + ", maxTokens) + "set_config('a.b', '', false)", true, true},
		{"with another statement", "SELECT " + strings.Repeat("a + ", maxTokens) + "1; PREPARE p AS SELECT 1", true, true},
		{"many steps", "DO $$ BEGIN " + strings.Repeat("SET a = 1 ", 1000) + "; END $$", true, true},
	} {
		sql := []byte(test.sql)
		v := c.Classify(cat, usual, sql, new(Scratch))
		if unknown := v.Effects&EffectUnknownInSession != 0; v.Unread != test.unread || unknown != test.unknown {
			t.Errorf("%s: unread %v, unknown state %v", test.name, v.Unread, unknown)
		}
		if v.Unread && (v.Read || v.Quiet || v.Clean || v.Writes.Known || !v.Asks || v.StaysReadOnly(sql, usual)) {
			t.Errorf("%s: %+v", test.name, v)
		}
	}
}
