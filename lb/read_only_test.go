package lb_test

import (
	"testing"

	"github.com/pgproxy/pgproxy/lb"
)

// TestOperatorsOfStatefulExtensions checks that a query that uses "=" can still run in a read-only session if
// a stateful extension such as age defines that operator for its own types.
func TestOperatorsOfStatefulExtensions(t *testing.T) {
	catalog := catalogOf(t, `CREATE TABLE a (id int);
CREATE EXTENSION seg; UPDATE pg_extension SET extname = 'age' WHERE extname = 'seg';
CREATE FUNCTION cypher(text, text) RETURNS boolean STABLE LANGUAGE internal AS 'texteq'; ALTER EXTENSION age ADD FUNCTION cypher`)
	classify := classifier(t)
	for sql, want := range map[string]bool{"SELECT * FROM a WHERE id = 1": true, "SELECT cypher('a', 'b')": false} {
		if got := classify(catalog, sql).StaysReadOnly([]byte(sql), lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}); got != want {
			t.Errorf("%s: stays read-only: %v", sql, got)
		}
	}
}
