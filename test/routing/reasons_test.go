package routing

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// A statement of these scripts is followed by "-> reason" if it counts as a read.
var (
	defaultReasons = []string{
		"TABLE fixed -> standby; UPDATE n SET v = 0; SHOW work_mem; SET work_mem = 999; SELECT set_config('work_mem', '999', false)",
		"WITH d AS (DELETE FROM n WHERE false RETURNING v) TABLE d; PREPARE p AS TABLE fixed",
		"/* pgproxy: primary */ TABLE fixed -> configured; SELECT 'matched' -> configured",
		"SELECT v FROM n FOR UPDATE -> lock; SELECT v FROM n FOR KEY SHARE -> lock; SELECT pg_advisory_lock(1) -> lock; SELECT pg_advisory_unlock(1) -> lock",
		"SELECT undeclared('top secret') /* top secret */ -> function; SELECT count(*) FROM pg_class -> server_specific",
		"SELECT pg_get_expr(adbin, adrelid), col_description(adrelid, 1) FROM pg_attrdef -> server_specific; SELECT pg_advisory_xact_lock(1) -> lock",
		"BEGIN; TABLE fixed -> transaction; UPDATE n SET v = 0; TABLE fixed -> after_write; COMMIT; BEGIN; TABLE fixed -> transaction; COMMIT",
		"BEGIN READ WRITE; TABLE fixed -> transaction_mode; COMMIT; BEGIN READ ONLY; TABLE fixed -> standby; COMMIT",
		"BEGIN; DECLARE c CURSOR FOR TABLE fixed -> batch; FETCH c; COMMIT",
		"BEGIN READ ONLY; SELECT set_config('app.tenant', '1', true); SELECT current_setting('app.tenant') -> standby; COMMIT",
		"BEGIN; SET LOCAL app.tenant = 1; SELECT current_setting('app.tenant') -> transaction; UPDATE n SET v = 0; SELECT current_setting('app.tenant') -> after_write; COMMIT",
		"BEGIN READ ONLY; SELECT set_config('app.tenant', lower('1'), true); TABLE fixed -> set_config; COMMIT; DISCARD ALL; TABLE fixed -> standby",
		"BEGIN; SELECT set_config('jit', 'off', true); SELECT current_setting('jit') -> set_config; UPDATE n SET v = 0; TABLE fixed -> set_config; " +
			"SELECT v FROM n FOR UPDATE -> lock; COMMIT; BEGIN; TABLE fixed -> transaction; COMMIT",
		"SET default_transaction_isolation = serializable; TABLE fixed -> session_state",
	}
	untilWriteReasons = []string{
		"BEGIN; TABLE fixed -> standby; UPDATE n SET v = 0; TABLE fixed -> after_write; COMMIT; TABLE fixed -> standby",
		"BEGIN; UPDATE n SET v = 0; TABLE fixed -> after_write; COMMIT",
		"BEGIN; TABLE fixed -> standby; SELECT now() -> clock; TABLE fixed -> clock; COMMIT",
		"BEGIN; TABLE fixed -> standby; SELECT count(*) FROM pg_class -> server_specific; TABLE fixed -> server_specific; COMMIT",
		"BEGIN; SHOW work_mem; TABLE fixed -> transaction_mode; COMMIT",
		"BEGIN; TABLE fixed -> standby; SELECT set_config('app.tenant', '1', true); TABLE fixed -> standby; SELECT current_setting('app.other', true) -> server_specific; COMMIT",
		"BEGIN; TABLE fixed -> standby; SELECT set_config('jit', 'off', true); TABLE fixed -> set_config; COMMIT",
		"/* pgproxy: primary */ BEGIN; TABLE fixed -> configured; COMMIT",
	}
)

// awaitSetters waits until pgproxy knows that each standby has the schema, so that a setter stays there.
func (p counted) awaitSetters(t *testing.T) {
	t.Helper()
	inARow := 0
	await.True(t, "setters run on the standbys", func() bool {
		conn := connect(t, p.Proxy)
		defer conn.Close(t.Context())
		for _, sql := range []string{"BEGIN READ ONLY", setTenant, "COMMIT"} {
			must(t, conn.Exec(t.Context(), sql).Close())
		}
		route, err := conn.Exec(t.Context(), "SHOW pgproxy_route").ReadAll()
		must(t, err)
		if inARow++; !strings.HasPrefix(string(route[0].Rows[0][0]), "standby") {
			inARow = 0
		}
		return inARow == 4
	})
}

// TestReasons checks the reasons under which pgproxy routing counts reads, and the hints that follow from them.
func TestReasons(t *testing.T) {
	f := newFixture(t, "CREATE TABLE fixed AS SELECT 0 AS v; CREATE TABLE n AS SELECT 0 AS v; "+
		"CREATE FUNCTION undeclared(text) RETURNS int LANGUAGE sql AS 'SELECT 1'")
	start := func(t *testing.T, balance, pool string, weights map[string]int) counted {
		p := f.start(t, proxytest.Options{Balance: balance, Sections: "pool: {mode: " + pool + "}\n", Weights: weights, Metrics: true, Operator: true})
		f.awaitStandbys(t, p)
		return counted{p}
	}
	t.Run("default", func(t *testing.T) {
		p := start(t, "transactions: primary, consistency: eventual, primary_patterns: [matched]", "session", nil)
		p.awaitSetters(t)
		p.checkScripts(t, defaultReasons)
		if out := p.command(t, "routing", "--all"); strings.Contains(out, "secret") || !strings.Contains(out, "select undeclared (?)") || !strings.Contains(out, "function undeclared") {
			t.Errorf("pgproxy routing printed\n%s\nwant the call of undeclared without its constant and comment", out)
		}
		conn := connect(t, p.Proxy)
		p.check(t, conn, extended, "TABLE fixed", "standby off")
		p.check(t, conn, simple, "PREPARE p AS TABLE fixed", "")
		p.checkHint(t, "set balance.transactions: until_write", false)
		p.check(t, conn, simple, "BEGIN", "")
		p.check(t, conn, simple, "EXECUTE p", "transaction client")
		p.check(t, conn, extended, "TABLE fixed", "transaction before_write")
		p.check(t, conn, simple, "TABLE fixed", "transaction simple_before_write")
		if out := strings.Join(strings.Fields(p.command(t, "routing", "--all")), " "); !strings.Contains(out, "Set both balance.transactions: until_write and constants: true") {
			t.Errorf("pgproxy routing printed\n%s\nwant the advice to set until_write and constants", out)
		}
		for range 100 + p.report(t).Reads {
			must(t, conn.Exec(t.Context(), "TABLE fixed").Close())
		}
		p.checkHint(t, "set balance.transactions: until_write", true)
		for _, c := range p.report(t).Routes {
			if got := p.Metric(t, fmt.Sprintf("pgproxy_reads_total{reason=%q}", c.Reason)); got != float64(c.Reads) {
				t.Errorf("the metric has %v reads for %s, want %d", got, c.Reason, c.Reads)
			}
		}
	})
	t.Run("until_write and pool.prepare", func(t *testing.T) {
		p := start(t, "transactions: until_write, consistency: eventual", "transaction, prepare: [{database: app}]", nil)
		p.awaitSetters(t)
		p.checkScripts(t, untilWriteReasons)
		conn := connect(t, p.Proxy)
		await.True(t, "a read is prepared", func() bool {
			return p.run(t, conn, extended, "SELECT v FROM fixed") == "standby pgproxy"
		})
		p.check(t, conn, extended, "SELECT v + 1 FROM fixed", "standby infrequent")
		p.check(t, conn, prepared, "SELECT v FROM fixed", "standby client")
		p.check(t, conn, simple, "SELECT v FROM fixed", "standby simple_query")
		p.check(t, conn, extended, "SELECT v FROM n FOR UPDATE", "lock ineligible")
		p.check(t, conn, simple, "BEGIN", "")
		p.check(t, conn, extended, "SELECT v + 2 FROM fixed", "standby infrequent")
		p.check(t, conn, simple, "SELECT v FROM fixed", "standby simple_query")
		p.check(t, conn, simple, "SET LOCAL work_mem = 999", "")
		p.check(t, conn, extended, "SELECT v FROM fixed", "standby in_transaction")
		const pinned = "are pinned to their server connection (advisory lock)"
		p.checkHint(t, pinned, false)
		for range 3 {
			must(t, connect(t, p.Proxy).Exec(t.Context(), "SELECT pg_advisory_lock_shared(2)").Close())
		}
		await.True(t, "status gives a hint about pins", func() bool { return strings.Contains(p.command(t, "status"), pinned) })
	})
	t.Run("constants", func(t *testing.T) {
		p := start(t, "transactions: primary, consistency: eventual", "transaction, prepare: [{constants: true}]", nil)
		conn := connect(t, p.Proxy)
		await.True(t, "a read is prepared", func() bool { return p.run(t, conn, simple, "TABLE fixed") == "standby pgproxy" })
		p.check(t, conn, simple, "SELECT v + 1 FROM fixed", "standby infrequent")
		for _, way := range []protocol{simple, extended} {
			await.Until(t, "a read has the reason comment", func(context.Context) error {
				sql, tag := f.mark("SELECT v FROM fixed WHERE v = 0")
				if way == simple {
					sql, tag = f.mark(fmt.Sprint("SELECT v FROM fixed WHERE v > ", f.tag))
				}
				got := p.run(t, conn, way, sql)
				if f.role(t, tag) == "nowhere" {
					t.Fatalf("no server has logged %s, want each read's own comment", tag)
				}
				return await.Equal(got, "standby comment")
			}, await.Every(0))
		}
		p.check(t, conn, simple, "TABLE fixed; TABLE fixed", "standby ineligible")
		p.check(t, conn, simple, "BEGIN", "")
		p.check(t, conn, simple, "TABLE fixed", "transaction before_write")
		p.check(t, conn, simple, "UPDATE n SET v = 0", "")
		p.check(t, conn, simple, "TABLE fixed", "after_write in_transaction")
	})
	t.Run("weight", func(t *testing.T) {
		p := start(t, "transactions: until_write, consistency: eventual", "session", map[string]int{"h1": 1, "h2": 1, "h3": 0})
		conn := connect(t, p.Proxy)
		await.Until(t, "a transaction runs on the primary", func(ctx context.Context) error {
			must(t, conn.Exec(ctx, "ROLLBACK").Close())
			must(t, conn.Exec(ctx, "BEGIN").Close())
			return await.Equal(p.run(t, conn, simple, "TABLE fixed"), "weight simple_query")
		})
		p.check(t, conn, simple, "TABLE fixed", "weight simple_query")
		rows, err := conn.Exec(t.Context(), "SHOW pgproxy_route").ReadAll()
		must(t, err)
		if got := string(rows[0].Rows[0][1]); !strings.Contains(got, "by weight") {
			t.Errorf("SHOW pgproxy_route = %q, want the weight", got)
		}
	})
	t.Run("lag", func(t *testing.T) {
		p := start(t, "transactions: primary, max_lag: 1h", "session", nil)
		for _, s := range f.Servers[1:] {
			must(t, s.Exec(t.Context(), "postgres", "SELECT pg_wal_replay_pause()"))
		}
		conn := connect(t, p.Proxy)
		p.check(t, conn, simple, "UPDATE n SET v = 1", "")
		p.check(t, conn, simple, "TABLE n", "recent_write simple_query")
		p.checkScripts(t, []string{"UPDATE n SET v = 1; BEGIN READ ONLY; SELECT set_config('app.tenant', '1', true); TABLE n -> recent_write; COMMIT"})
		for _, s := range f.Servers[1:] {
			p.command(t, "detach", s.Name)
		}
		await.True(t, "a read finds no standby", func() bool { return p.run(t, conn, simple, "TABLE n") == "no_standby simple_query" })
		p.check(t, conn, simple, "BEGIN", "")
		p.check(t, conn, simple, "TABLE n", "no_standby simple_before_write")
	})
}

// counted is a pgproxy whose operator API and metrics are enabled.
type counted struct{ *proxytest.Proxy }

// command returns the output of a pgproxy command. It ignores the exit status, which problems change.
func (p counted) command(t *testing.T, args ...string) string {
	t.Helper()
	out, _ := exec.CommandContext(t.Context(), binary, append(args, "--socket", p.Socket)...).CombinedOutput()
	return string(out)
}

func (p counted) checkHint(t *testing.T, hint string, want bool) {
	t.Helper()
	if out := p.command(t, "status"); strings.Contains(out, hint) != want {
		t.Errorf("status contains %q: %v, want %v\n%s", hint, !want, want, out)
	}
}

// report returns the counts of the application's database.
func (p counted) report(t *testing.T) pcp.Routing {
	t.Helper()
	client, err := pcp.NewClient(pcp.Target{Socket: p.Socket})
	must(t, err)
	defer client.Close()
	all, err := client.Routing(t.Context())
	must(t, err)
	return all[0]
}

// run runs a statement and returns the reasons whose counts it has increased, separated by spaces.
func (p counted) run(t *testing.T, conn *pgconn.PgConn, way protocol, sql string) string {
	t.Helper()
	return p.reasonsOf(t, func(reads uint64) {
		_, err := queryValue(t.Context(), conn, way, fmt.Sprint(reads, sql[:5], len(sql)), sql)
		must(t, err)
	})
}

// reasonsOf is run for any function, which receives the number of reads so far.
func (p counted) reasonsOf(t *testing.T, f func(reads uint64)) string {
	t.Helper()
	before, counts := p.report(t), map[string]uint64{}
	for _, c := range slices.Concat(before.Routes, before.Preparation) {
		counts[c.Reason] = c.Reads
	}
	f(before.Reads)
	var reasons []string
	after := p.report(t)
	for _, c := range slices.Concat(after.Routes, after.Preparation) {
		for range c.Reads - counts[c.Reason] {
			reasons = append(reasons, c.Reason)
		}
	}
	return strings.Join(reasons, " ")
}

func (p counted) check(t *testing.T, conn *pgconn.PgConn, way protocol, sql, want string) {
	t.Helper()
	if got := p.run(t, conn, way, sql); got != want {
		t.Errorf("%s (%v) was counted as %q, want %q", sql, way, got, want)
	}
}

func (p counted) checkScripts(t *testing.T, scripts []string) {
	t.Helper()
	for _, script := range scripts {
		for way := range protocols {
			conn := connect(t, p.Proxy)
			for step := range strings.SplitSeq(script, "; ") {
				sql, want, _ := strings.Cut(step, " -> ")
				if got, _, _ := strings.Cut(p.run(t, conn, way, sql), " "); got != want {
					t.Errorf("%s (%v) was counted as %q, want %q, in %s", sql, way, got, want, script)
				}
			}
			must(t, conn.Close(t.Context()))
		}
	}
}
