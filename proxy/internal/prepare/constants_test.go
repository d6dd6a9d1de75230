package prepare

import (
	"fmt"
	"testing"

	"github.com/pgproxy/pgproxy/lb"
)

// varying returns the constants of a query that c would replace now.
func varying(t *testing.T, c *Constants, scope uint32, table string, status, id int) (values string) {
	t.Helper()
	sql := fmt.Appendf(nil, "SELECT 1 FROM %s WHERE status = 's%d' AND id = %d", table, status, id)
	var found lb.Constants
	if !found.Find(sql, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}) {
		t.Fatalf("%s must run unchanged", sql)
	}
	for _, constant := range c.KeepVarying(scope, sql, found.List) {
		values += string(sql[constant.Start:constant.End])
	}
	return values
}

func TestKeepVarying(t *testing.T) {
	c := NewConstants()
	for i := range 1000 {
		got, id := varying(t, c, 1, "t", i%fewValues, i), fmt.Sprint(i)
		if got != "" && (i < fewValues || got != id) || got == "" && i > 50 {
			t.Fatalf("query %d has the parameters %q, want none at first, and then only %s", i, got, id)
		}
	}
	if got := varying(t, c, 2, "t", 0, 0) + varying(t, c, 1, "u", 0, 0); got != "" {
		t.Errorf("another database and another query have the parameters %q, want none", got)
	}
}

// TestKeepVaryingWhenFull checks that a query is learned again after many others have filled the memory.
func TestKeepVaryingWhenFull(t *testing.T) {
	c := NewConstants()
	for i := range 2 * valueSets * valueWays {
		varying(t, c, 1, fmt.Sprint("t", i), 0, 0)
	}
	got := ""
	for i := range 100 {
		got = varying(t, c, 1, "t", 0, i)
	}
	if got != "99" {
		t.Errorf("the query has the parameters %q, want 99", got)
	}
}

func TestUnfit(t *testing.T) {
	c := NewConstants()
	c.NoteUnfit(7, 1)
	if got := fmt.Sprint(c.IsUnfit(7, 1), c.IsUnfit(8, 1), c.IsUnfit(7, 2)); got != "true false false" {
		t.Errorf("the statement, another one, and the statement under a new schema are unfit: %s, want only the first", got)
	}
}
