package transparency

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// testByKey checks what pgproxy prepares without any rule. TestKeyedReads in test/differential covers schema changes.
func testByKey(t *testing.T, binary string, c *pgtest.Cluster) {
	const byWare = "SELECT * FROM wares WHERE id = $1"
	const schema = `SET ROLE app; CREATE TABLE wares (id int PRIMARY KEY, name text, kg real); INSERT INTO wares VALUES (1, 'anvil'), (2, 'balloon');
		CREATE TABLE growing (id int PRIMARY KEY) WITH (autovacuum_enabled = off); INSERT INTO growing VALUES (1); ANALYZE growing`
	if err := c.Primary().Exec(t.Context(), pgtest.AppDatabase, schema); err != nil {
		t.Fatal(err)
	}
	start := func(t *testing.T, pool string) *pair {
		o := proxytest.Options{Metrics: true, Repeats: true, Balance: "mode: off", Sections: "pool: {prepare: [], " + pool + "}\n"}
		return newPair(t, c, proxytest.StartWith(t, binary, c, o), pgtest.AppDatabase)
	}
	t.Run("session mode", func(t *testing.T) {
		p := start(t, "")
		p.unnamed(read(byWare, "1")) // the session is still short
		p.prepared(read(byWare, "1"))
		p.prepared(simple("SELECT name FROM wares WHERE id = 2"))
		p.same(simple("TABLE pg_prepared_statements"))
		for _, between := range []string{"DEALLOCATE ALL", "DISCARD ALL"} {
			p.prepared(read(byWare, "1"))
			p.same(execute("2"), describe(byWare), simple(between), execute("2"), read(byWare, "2"))
		}
		p.unnamed(read("SELECT * FROM wares WHERE name = $1", "anvil"))
		p.unnamed(simple("BEGIN"), simple("LOCK wares IN ACCESS SHARE MODE"), read(byWare, "1"), simple("COMMIT"))
		testReportedQuery(p, "wares", byWare)
		testFailingValues(p)
		p.same(simple("SET app.tenant = 1"))
		p.unnamed(read(byWare, "1"))
		t.Run("waits", func(t *testing.T) { testWaits(newPair(t, c, p.proxy, p.database), "wares") })
	})
	t.Run("transaction mode", func(t *testing.T) {
		p := start(t, "mode: transaction, size: 1, statements: 4")
		testGrowingTable(p)
		for i := range 4 {
			p.repeat(read(fmt.Sprintf("SELECT id AS c%d FROM wares WHERE id = $1", i), "1"))()
		}
		if all, first := p.onServer(""), p.onServer("growing"); all != 4 || first != 2 {
			t.Errorf("the connection has %d statements, of which %d are for the first read; want 4 and 2", all, first)
		}
	})
	t.Run("off", func(t *testing.T) {
		p := start(t, "mode: transaction, prepare_by_key: false")
		p.unnamed(read(byWare, "1"), simple("SELECT name FROM wares WHERE id = 2"))
	})
}

// testFailingValues checks the errors that a custom plan raises at Bind, and a generic plan later or never.
func testFailingValues(p *pair) {
	const byWeight, negated = "SELECT id FROM wares WHERE id = 999 AND kg = ", "SELECT id FROM wares WHERE id = -$1"
	typed := func(sql string, typ uint32, value string) batch {
		return batch{&pgproto3.Parse{Query: sql, ParameterOIDs: []uint32{typ}}, bind(value), &pgproto3.Execute{}, &pgproto3.Sync{}}
	}
	for _, b := range [][2]batch{
		{simple(byWeight + "0.5"), simple(byWeight + "1e400")},
		{typed(byWeight+"$1", pgtype.NumericOID, "0.5"), typed(byWeight+"$1", pgtype.NumericOID, "1e400")},
		{typed(negated, pgtype.Int4OID, "-1"), typed(negated, pgtype.Int4OID, "-2147483648")},
	} {
		p.repeat(b[0])()
		if got := p.same(b[1]); !strings.Contains(got, "22003") {
			p.t.Errorf("the read returned %s, want the error 22003", got)
		}
	}
}

// testGrowingTable checks that a read gives up the sequential scan of a table that has grown since it was analyzed.
func testGrowingTable(p *pair) {
	b := read("SELECT id FROM growing WHERE id = $1", "1")
	p.prepared(b)
	p.exec("INSERT INTO growing SELECT generate_series(2, 3000)")
	preparedAt := simple("SELECT prepare_time FROM pg_prepared_statements WHERE statement LIKE 'SELECT id FROM growing%'")
	before, reads := p.through.run(preparedAt), 0
	await.True(p.t, "the statement is prepared again", func() bool {
		reads += p.counted("prepared", p.repeat(b))
		return p.through.run(preparedAt) != before || reads > 400
	}, nonstop, promptly)
	if p.through.run(preparedAt) == before {
		p.t.Errorf("the statement has its first plan after %d reads, want a new one", reads)
	}
}
