package lb_test

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
)

func heap() int {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// TestLargeCatalogIsSmall checks the memory that the manual states for a table. After DDL, the old catalog is in use while
// the new one is built, and the garbage collector lets the heap grow to twice their sum.
func TestLargeCatalogIsSmall(t *testing.T) {
	const tables = 20000
	var snapshot lb.Snapshot
	load := func(n uint32) *lb.Catalog {
		listed := make([]lb.ListedRow, n)
		for i := range n {
			listed[i] = lb.ListedRow{Kind: "r", OID: 20000 + 3*i}
		}
		for _, missing := range snapshot.List(listed) {
			for _, oid := range missing.OIDs {
				snapshot.Add('r', &lb.Row{OID: oid, Name: fmt.Sprint("table_", oid), Refs: []uint32{oid + 1, oid + 2}, Texts: []string{"r", "p"}})
			}
		}
		return snapshot.Catalog()
	}
	before := heap()
	old := load(tables)
	load(tables + 1)
	if each := (heap() - before) / tables; each > 1600 {
		t.Errorf("a table takes %d bytes in two catalogs, want at most 1600", each)
	}
	runtime.KeepAlive(old)
	runtime.KeepAlive(&snapshot)
}

// TestDatabasesShareBuiltins checks that built-in functions are transferred and stored once, that equal
// databases share a catalog, and that changes in one database do not affect the others.
func TestDatabasesShareBuiltins(t *testing.T) {
	server := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	exec := func(sql string) {
		t.Helper()
		if err := server.Exec(t.Context(), "postgres", sql); err != nil {
			t.Fatal(err)
		}
	}
	var builtins lb.Builtins
	conn := newReader(t, server).conn
	var readers []*reader
	// read loads the current state of the database as if it were a different database.
	read := func() (cat *lb.Catalog, rows int) {
		r := &reader{conn: conn, snapshot: lb.Snapshot{Builtins: &builtins}}
		readers = append(readers, r)
		cat = r.catalog(t)
		return cat, r.rows
	}
	first, _ := read()
	if equal, rows := read(); equal != first || rows > 10 {
		t.Errorf("an equal database: shares the catalog: %v, %d rows transferred", equal == first, rows)
	}

	const more = 10
	before := heap()
	for i := range more {
		exec(fmt.Sprintf("CREATE TABLE t%d (a int)", i))
		read()
	}
	if each := (heap() - before) / more; each > 50<<10 {
		t.Errorf("a further small database takes %d KiB", each>>10)
	}

	exec(`DO $$ BEGIN FOR i IN 1..300 LOOP EXECUTE format('CREATE TABLE big%s (a serial CHECK (a > 0)); CREATE VIEW v%1$s AS TABLE big%1$s', i); END LOOP; END $$`)
	before = heap()
	big, _ := read()
	if used := heap() - before; big.Size() < used*2/3 || big.Size() > used*3/2 {
		t.Errorf("a catalog of %d bytes is estimated at %d", used, big.Size())
	}

	classify := classifier(t)
	exec("ALTER FUNCTION pg_catalog.sind(float8) VOLATILE; CREATE FUNCTION cosd(text) RETURNS int VOLATILE LANGUAGE sql AS 'DELETE FROM t0 RETURNING 1'")
	changed, _ := read()
	for _, sql := range []string{"SELECT sind(1)", "SELECT cosd(1)"} {
		if !classify(first, sql).Read || classify(changed, sql).Read || classify(readers[0].catalog(t), sql).Read {
			t.Errorf("%s must be a read before its function has changed, and only then", sql)
		}
	}
	runtime.KeepAlive(readers)
}
