package routing

import (
	"context"
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestWritesToOtherTables checks that with balance.consistency: user, a write that no standby has replayed sends reads of
// that table to the primary, while reads of other tables stay on the standbys.
func TestWritesToOtherTables(t *testing.T) {
	f := newFixture(t, `CREATE TABLE item (id int PRIMARY KEY, v int); INSERT INTO item VALUES (1, 0);
		CREATE TABLE hit (id int PRIMARY KEY, v int); INSERT INTO hit VALUES (1, 0)`)
	p := f.start(t, proxytest.Options{
		Balance: "consistency: user, max_lag: 0s", Weights: map[string]int{"h1": 0, "h2": 1, "h3": 1},
	})
	writer, reader := connect(t, p), connect(t, p)
	read := func() map[string]int {
		t.Helper()
		f.count(t)
		for range 10 {
			_, err := queryValue(t.Context(), reader, simple, "", "SELECT v FROM item /* read */")
			must(t, err)
		}
		return f.count(t, "/* read */")[0]
	}
	await.True(t, "reads go to a standby", func() bool { return read()["h1"] == 0 })
	f.pause(t, "h2", "h3")
	for _, c := range []struct {
		written string
		primary int // how many of ten reads of item must go to the primary
	}{{"hit", 0}, {"item", 10}} {
		_, err := queryValue(t.Context(), writer, simple, "", "UPDATE "+c.written+" SET v = v + 1")
		must(t, err)
		if got := read(); got["h1"] != c.primary {
			t.Errorf("behind a write to %s: reads %v, want %d on the primary", c.written, got, c.primary)
		}
	}
	f.resume(t, "h2", "h3")
}

// TestColumnsBehindAMigration checks that a driver that describes a statement and executes it later gets
// matching columns and values, although no standby has replayed the ALTER TABLE.
func TestColumnsBehindAMigration(t *testing.T) {
	f := newFixture(t, `CREATE TABLE item (id int, old int); INSERT INTO item VALUES (1, 5)`)
	p := f.start(t, proxytest.Options{Balance: "consistency: user, max_lag: 0s", Weights: map[string]int{"h1": 0, "h2": 1, "h3": 1}})
	migration, reader := connect(t, p), connect(t, p)
	f.awaitStandbys(t, p)
	_, err := queryValue(t.Context(), reader, simple, "", "SELECT abs(1)")
	must(t, err)
	f.pause(t, "h2", "h3")
	_, err = queryValue(t.Context(), migration, simple, "", "ALTER TABLE item DROP old, ADD new int DEFAULT 9")
	must(t, err)
	await.Until(t, "the catalog is read again", func(ctx context.Context) error {
		other := connect(t, p)
		defer other.Close(ctx)
		sql, tag := f.mark("SELECT 1")
		_, err := queryValue(ctx, other, simple, "", sql)
		must(t, err)
		return await.Equal(f.role(t, tag), "standby")
	})
	for _, name := range []string{"", "named"} {
		d, err := reader.Prepare(t.Context(), name, "SELECT * FROM item", nil)
		must(t, err)
		var columns []string
		for _, field := range d.Fields {
			columns = append(columns, field.Name)
		}
		if want := []string{"id", "new"}; !slices.Equal(columns, want) {
			t.Errorf("statement %q has the columns %q, want %q", name, columns, want)
		}
		got, err := oneResult(reader.ExecPrepared(t.Context(), name, nil, nil, nil))
		must(t, err)
		if row := got[0].Rows[0]; string(row[1]) != "9" {
			t.Errorf("statement %q has the values %q", name, row)
		}
	}
	f.resume(t, "h2", "h3")
}
