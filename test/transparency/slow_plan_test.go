package transparency

import (
	osexec "os/exec"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// testSlowPlan checks that a statement falls back if only its generic plan times out. The plan calls a function
// that waits for a locked table although the read does not need it, and no other read waits for a lock, so the load of the
// machine has no effect.
func testSlowPlan(t *testing.T, binary string, c *pgtest.Cluster) {
	proxy := proxytest.StartWith(t, binary, c, proxytest.Options{
		Tuned: true, Timed: true, AtOnce: true, Operator: true, Balance: "mode: off",
		Sections: "pool: {mode: transaction, size: 1, prepare: [{constants: true}]}\n",
	})
	p := newPair(t, c, proxy, pgtest.AppDatabase)
	p.alter(`CREATE TABLE sales AS SELECT 1 AS year; ANALYZE sales; CREATE TABLE sales_2 (year int);
		CREATE FUNCTION audited(int) RETURNS bool STABLE COST 1 LANGUAGE plpgsql AS 'BEGIN RETURN EXISTS (SELECT FROM sales_2); END'`)
	p.same(simple("SET lock_timeout = 1"))
	locker := dial(t, c.Primary().DSN(p.database, pgtest.AppUser))
	locker.run(simple("BEGIN; LOCK sales_2"))
	defer locker.run(simple("ROLLBACK"))
	slowReads := func() float64 { return proxy.Metric(t, `pgproxy_read_preparation_total{reason="slow_plan"}`) }
	for _, b := range []batch{
		read("SELECT * FROM sales WHERE audited(year) OR $1", "true"),
		simple("SELECT year FROM sales, (SELECT 1 AS one) s WHERE audited(year) OR one = 1"),
	} {
		want, timeouts, before := p.direct.run(b), 0, slowReads()
		await.True(t, "the statement falls back", func() bool {
			switch got := p.through.run(b); {
			case strings.Contains(got, "55P03"):
				timeouts++
			case got != want:
				t.Fatalf("through pgproxy:\n%s\ndirectly:\n%s", got, want)
			}
			return slowReads() > before || timeouts > 7
		}, nonstop)
		if timeouts != 7 {
			t.Fatalf("%d reads timed out, want 7", timeouts)
		}
		p.unnamed(b)
		p.alter("SELECT") // alter adds a table, and the fallback must survive that schema change
		p.unnamed(b)
	}
	out, err := osexec.CommandContext(t.Context(), binary, "routing", "--all", "--socket", proxy.Socket).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "slow_plan: the statement was much slower when prepared") {
		t.Errorf("pgproxy routing returned %v and printed\n%s\nwant the reason slow_plan", err, out)
	}
}
