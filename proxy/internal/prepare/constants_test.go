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
	c.KeepVarying(scope, sql, &found)
	for _, constant := range found.List {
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

// TestKeepVaryingIgnoresComments checks that a query whose comment changes is learned, and evicts no other query.
func TestKeepVaryingIgnoresComments(t *testing.T) {
	c := NewConstants()
	for i := range 100 {
		varying(t, c, 1, "t /* constant */", 0, i)
	}
	traced := ""
	for i := range 100_000 {
		traced = varying(t, c, 1, fmt.Sprintf("/* trace %d */ u -- span %d\n", i, i), 0, i)
	}
	if got := varying(t, c, 1, "t /* constant */", 0, 7); got != "7" || traced != "99999" {
		t.Errorf("the constant and the changing query have the parameters %q and %q, want 7 and 99999", got, traced)
	}
}

func TestUnfit(t *testing.T) {
	var u Unfit
	u.Add(7, 1)
	if got := fmt.Sprint(u.Has(7, 1), u.Has(8, 1), u.Has(7, 2)); got != "true false false" {
		t.Errorf("the statement, another one, and the statement under a new schema are unfit: %s, want only the first", got)
	}
}
