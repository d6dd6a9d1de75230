package transparency

import (
	osexec "os/exec"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// testSlowPlan checks that a statement falls back if only its generic plan times out. The plan waits for a locked
// partition that the read does not need, and no other read waits for a lock, so the load of the machine has no effect.
func testSlowPlan(t *testing.T, binary string, c *pgtest.Cluster) {
	proxy := proxytest.StartWith(t, binary, c, proxytest.Options{
		Tuned: true, Timed: true, AtOnce: true, Operator: true, Balance: "mode: off",
		Sections: "pool: {mode: transaction, size: 1, prepare: [{constants: true}]}\n",
	})
	p := newPair(t, c, proxy, pgtest.AppDatabase)
	p.alter(`CREATE TABLE sales (year int) PARTITION BY LIST (year); CREATE TABLE sales_1 PARTITION OF sales FOR VALUES IN (1);
		CREATE TABLE sales_2 PARTITION OF sales FOR VALUES IN (2); INSERT INTO sales VALUES (1)`)
	p.same(simple("SET lock_timeout = 1"))
	locker := dial(t, c.Primary().DSN(p.database, pgtest.AppUser))
	locker.run(simple("BEGIN; LOCK sales_2"))
	defer locker.run(simple("ROLLBACK"))
	slowReads := func() float64 { return proxy.Metric(t, `pgproxy_read_preparation_total{reason="slow_plan"}`) }
	for _, b := range []batch{read("SELECT * FROM sales WHERE year = $1", "1"), simple("SELECT year FROM sales WHERE year = 1")} {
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
