package transparency

import (
	"fmt"
	"os"
	osexec "os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

const (
	byKey       = "SELECT * FROM goods WHERE id = $1"
	goodsSchema = "CREATE TABLE goods (id int PRIMARY KEY, name text); INSERT INTO goods VALUES (1, 'anvil'), (2, 'balloon')"
)

// TestPrepare compares reads under pool.prepare with a direct connection, after pgproxy has prepared them.
func TestPrepare(t *testing.T) {
	binary := proxytest.Build(t)
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	start := func(t *testing.T, balance, pool string) *proxytest.Proxy {
		return proxytest.StartWith(t, binary, c, proxytest.Options{
			Tuned: true, Repeats: true, Operator: true, Balance: balance, Sections: "pool: {mode: transaction, " + pool + "}\nroutes: [{database: replica, dbname: app, read_only: true}]\n",
		})
	}
	run := func(t *testing.T, proxy *proxytest.Proxy, name string, f func(*pair)) {
		t.Run(name, func(t *testing.T) { f(newPair(t, c, proxy, pgtest.AppDatabase)) })
	}
	if err := c.Primary().Exec(t.Context(), pgtest.AppDatabase, "SET ROLE app; "+goodsSchema); err != nil {
		t.Fatal(err)
	}
	t.Run("primary", func(t *testing.T) {
		proxy := start(t, "mode: off", "size: 1, statements: 8, prepare: [{except: ['/\\* skewed']}]")
		run(t, proxy, "shapes", testShapes)
		run(t, proxy, "errors", testErrors)
		run(t, proxy, "waits", func(p *pair) { testWaits(p, "goods") })
		run(t, proxy, "reported query", func(p *pair) { testReportedQuery(p, "goods", byKey) })
		run(t, proxy, "settings", testSettings)
		run(t, proxy, "schema changes", testSchemaChanges)
		run(t, proxy, "behind a lock", testBehindLock)
		run(t, proxy, "revoked role", testRevokedRole)
		run(t, proxy, "eviction", testEviction)
		run(t, proxy, "databases", func(p *pair) { testDatabases(p, binary) })
		run(t, proxy, "reload", func(p *pair) { testReload(p, binary) })
	})
	t.Run("by key", func(t *testing.T) { testByKey(t, binary, c) })
	t.Run("slow plan", func(t *testing.T) { testSlowPlan(t, binary, c) })
	t.Run("standby", func(t *testing.T) {
		proxy := start(t, "mode: statement, consistency: eventual, max_lag: 0s", "size: 4")
		run(t, proxy, "read-only route", testReadOnlyRoute)
		run(t, proxy, "errors", testErrors)
		run(t, proxy, "paused replay", testPausedReplay)
		run(t, proxy, "new columns", testNewColumns)
	})
}

func testShapes(p *pair) {
	p.prepared(read(byKey, "1"))
	p.prepared(describe(byKey), execute("2"))
	p.prepared(read("/* pgproxy:primary */ "+byKey, "1"))
	p.prepared(read(byKey, "1"), execute("2"), batch{&pgproto3.Describe{ObjectType: 'S'}, &pgproto3.Sync{}})
	p.prepared(batch{&pgproto3.Parse{Query: byKey, ParameterOIDs: []uint32{20}}, bind("1"), &pgproto3.Execute{}, &pgproto3.Sync{}})
	p.same(read(byKey, "1"), simple("SELECT 1"), execute("1")) // the query has dropped the unnamed statement
	p.prepared(read(byKey, "1"), simple("DEALLOCATE ALL"))

	parse, sync := &pgproto3.Parse{Query: byKey}, &pgproto3.Sync{}
	p.unnamed(batch{parse, bind("1"), &pgproto3.Execute{MaxRows: 1}, sync})
	p.unnamed(batch{parse, bind("1"), &pgproto3.Flush{}, &pgproto3.Execute{}, sync})
	p.unnamed(batch{parse, &pgproto3.Bind{DestinationPortal: "p", Parameters: bind("1").Parameters}, &pgproto3.Execute{Portal: "p"}, sync})
	p.unnamed(slices.Concat(read(byKey, "1"), read(byKey, "x"), read(byKey, "2")))
	p.prepared(simple("BEGIN"), read(byKey, "1"), simple("COMMIT"))
	p.unnamed(simple("BEGIN ISOLATION LEVEL REPEATABLE READ"), read(byKey, "1"), simple("COMMIT"))
	p.unnamed(simple("BEGIN"), simple("LOCK goods IN ACCESS SHARE MODE"), read(byKey, "1"), simple("COMMIT"))
	p.unnamed(simple("SELECT * FROM goods WHERE id > 1")) // the rule lacks constants: true
	p.prepared(simple("SELECT * FROM goods WHERE id = 1"))
	p.unnamed(simple("SELECT * FROM goods WHERE id = 1 /* skewed */"))
	p.prepared(read("SELECT id FROM goods WHERE id = $1 AND now() > '2020-01-01'", "1"))
	p.unnamed(read("UPDATE goods SET name = name WHERE id = $1", "1"))
	p.unnamed(read("SELECT 'now'::timestamptz = now()"))
	for _, times := range []string{"'[now,)'::tstzrange", "'{today}'::date[]", "'{" + strings.Repeat("2020-01-01,", 20) + "today}'::date[]"} {
		p.unnamed(read("SELECT " + times + " IS NULL"))
	}
	p.unnamed(read(byKey+" /* skewed */", "1"))
	if n := p.counted("unnamed", p.repeat(describe(byKey+" /* skewed */"), execute("1"))); n > often {
		p.t.Errorf("%d reads were counted as %d", often, n)
	}
	p.same(simple("CREATE TEMPORARY TABLE goods (id int)"))
	p.unnamed(read("SELECT count(*) FROM goods"))
	p.same(simple("DROP TABLE pg_temp.goods"))
	p.prepared(read("SELECT count(*) FROM goods"))

	p.alter(`CREATE FUNCTION noisy(int) RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RAISE NOTICE ''got %'', $1; RETURN $1; END'`)
	p.prepared(read("SELECT noisy($1)", "1"))
}

func testErrors(p *pair) {
	for _, wrong := range [][]string{{"x"}, {}, {"1", "2"}} {
		await.True(p.t, "a read with wrong values runs again", func() bool { // the prepared statement may just have expired
			p.prepared(read(byKey, "1"))
			return p.counted("again", func() { p.same(read(byKey, wrong...), execute("1")) }) > 0
		}, nonstop, promptly)
	}
	if n := p.counted("again", p.repeat(read("SELECT missing FROM goods"), execute())); n == 0 || n > often/4 {
		p.t.Errorf("%d of %d reads that always fail ran twice", n, often)
	}
	const divide = "SELECT 1 / (id - $1) FROM goods ORDER BY id"
	p.prepared(read(divide, "3"))
	p.same(read(divide, "2"))

	// A custom plan removes the cast, and a generic plan evaluates it.
	p.alter("CREATE TABLE IF NOT EXISTS slugs AS SELECT n AS id, 'n' || n AS slug FROM generate_series(1, 20000) n; " +
		"CREATE UNIQUE INDEX ON slugs (id); CREATE UNIQUE INDEX ON slugs (slug); ANALYZE slugs")
	const bySlug = "SELECT * FROM slugs WHERE slug = $1 OR ($1 ~ '^[0-9]+$' AND id = $1::int)"
	p.prepared(read(bySlug, "7"))
	p.same(read(bySlug, "n7"))

	const byOwner = "SELECT id FROM slugs WHERE id = $1 AND ((SELECT g.id FROM goods g WHERE g.id <= slugs.id) = 1 OR $2)"
	p.prepared(read(byOwner, "1", "false"))
	p.same(read(byOwner, "2", "true"))
}

// testWaits checks that a timeout and a cancellation end a read that waits for a lock.
func testWaits(p *pair, table string) {
	pgtest.Long(p.t)
	b := read("SELECT * FROM "+table+" WHERE id = $1", "1")
	locker := dial(p.t, p.cluster.Primary().DSN(p.database, pgtest.AppUser))
	for _, timeout := range []string{"lock_timeout = 50", "statement_timeout = 500", "lock_timeout = 0"} {
		p.same(simple("RESET ALL"), simple("SET "+timeout))
		p.prepared(b)
		locker.run(simple("BEGIN; LOCK " + table))
		var got [2]string
		again := p.counted("again", func() {
			for i, w := range []*wire{p.through, p.direct} {
				// The parser adds the position of the table's name, which a prepared statement does not have.
				got[i] = strings.Replace(blockedRead(p, w, b, timeout == "lock_timeout = 0"), `"Position":15`, `"Position":0`, 1)
			}
		})
		locker.run(simple("COMMIT"))
		if got[0] != got[1] || again > 0 || !strings.Contains(got[1], "canceling statement") {
			p.t.Errorf("%s: %d second tries\nthrough pgproxy:\n%s\ndirectly:\n%s", timeout, again, got[0], got[1])
		}
		p.same(execute("1")) // the failed Parse has dropped the unnamed statement
	}
}

// testReportedQuery checks that pg_stat_activity shows a prepared read while it waits for its table, and afterwards.
func testReportedQuery(p *pair, table, sql string) {
	b := read(sql, "1")
	p.prepared(b)
	primary := p.cluster.Primary()
	locker, observer := dial(p.t, primary.DSN(p.database, pgtest.AppUser)), dial(p.t, primary.DSN(p.database, pgtest.Superuser))
	p.through.run(simple("SELECT 'previous'"))
	locker.run(simple("BEGIN; LOCK " + table))
	err := p.through.send(b)
	if err == nil {
		err = primary.AwaitTrue(p.t.Context(), "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)")
	}
	if err != nil {
		p.t.Fatal(err)
	}
	observer.run(simple("SELECT set_config('test.waiter', pid::text, false) FROM pg_locks WHERE NOT granted"))
	check := func(state string) {
		want := state + ": " + sql
		const activity = "SELECT state || ': ' || query FROM pg_stat_activity WHERE pid = current_setting('test.waiter')::int"
		if got := observer.run(simple(activity)); !strings.Contains(got, want) {
			p.t.Errorf("pg_stat_activity has %s, want %s", got, want)
		}
	}
	check("active")
	locker.run(simple("COMMIT"))
	p.through.responses(b)
	check("idle")
}

// blockedRead returns the responses to the read b of a locked table, which it cancels if cancel is true.
func blockedRead(p *pair, w *wire, b batch, cancel bool) string {
	err := w.send(b)
	if err == nil && cancel {
		if err = p.cluster.Primary().AwaitTrue(p.t.Context(), "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)"); err == nil {
			err = w.cancel(p.t.Context())
		}
	}
	if err != nil {
		p.t.Fatal(err)
	}
	return w.responses(b)
}

func testSettings(p *pair) {
	p.alter(`RESET ROLE; CREATE ROLE tenant; GRANT tenant TO app; CREATE SCHEMA tenant AUTHORIZATION tenant;
		CREATE TABLE tenant.goods AS SELECT 'own' AS id; GRANT SELECT ON tenant.goods TO tenant; SET ROLE app`)
	const literal = "SELECT extract(epoch FROM '01/02/2020'::timestamptz) FROM goods WHERE id = $1"
	for _, set := range []string{"app.tenant = 1", "app.tenant = 2", "TimeZone = 'Asia/Tokyo'", "DateStyle = 'ISO, DMY'", "ROLE tenant", "ROLE NONE"} {
		p.same(simple("SET " + set))
		p.prepared(read(literal, "1"))
	}
}

func testSchemaChanges(p *pair) {
	const byTime = "SELECT count(*) FROM stamped WHERE at = $1"
	reads := []batch{read(byTime, "2020-01-01 09:00+09"), describe(byTime), execute("2020-01-01 09:00+09")}
	p.same(simple("SET search_path = early, public"), simple("SET TimeZone = 'UTC'"))
	for _, change := range []string{
		"CREATE SCHEMA early; CREATE TABLE stamped AS SELECT '2020-01-01'::timestamp AS at",
		"SET TimeZone = 'UTC'; ALTER TABLE stamped ALTER at TYPE timestamptz",
		"CREATE TABLE early.stamped (at text)",
	} {
		p.alter(change)
		p.prepared(reads...)
	}
	p.alter("DROP TABLE early.stamped, public.stamped")
	p.same(reads...)

	p.alter("CREATE FUNCTION stock() RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM goods); END'; " +
		"CREATE VIEW stocked AS SELECT stock()")
	p.alter("CREATE FUNCTION named() RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT max(setting) FROM pg_settings'")
	p.unnamed(read("SELECT named()"))
	for _, change := range []string{"INSERT INTO goods VALUES (3)", "DELETE FROM goods WHERE id = 3"} {
		p.exec(change)
		p.unnamed(read("SELECT stock()"), read("SELECT * FROM stocked"))
	}
}

// testBehindLock changes the type of a column while a read by that column waits for the lock.
func testBehindLock(p *pair) {
	p.alter("CREATE TABLE weights AS SELECT 1 AS id, 1::real AS kg; CREATE TABLE parts (id int) PARTITION BY LIST (id)")
	p.unnamed(read("SELECT * FROM parts WHERE id = $1", "1"))
	b := read("SELECT name FROM weights JOIN goods USING (id) WHERE kg = $1", "0.1")
	p.prepared(b)
	migration := dial(p.t, p.cluster.Primary().DSN(p.database, pgtest.AppUser))
	migration.run(simple("BEGIN; ALTER TABLE weights ALTER kg TYPE float8; UPDATE weights SET kg = 0.1"))
	err := p.through.send(b)
	if err == nil {
		err = p.cluster.Primary().AwaitTrue(p.t.Context(), "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)")
	}
	if err != nil {
		p.t.Fatal(err)
	}
	migration.run(simple("COMMIT"))
	if got, want := p.through.responses(b), p.direct.run(b); got != want {
		p.t.Errorf("through pgproxy:\n%s\ndirectly:\n%s", got, want)
	}
}

// testRevokedRole revokes a role through pgproxy, in another database. Some releases of PostgreSQL notice that
// themselves, so the test also checks that the read is prepared again.
func testRevokedRole(p *pair) {
	p.alter(`CREATE TABLE pay AS SELECT 1 AS id; ALTER TABLE pay ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
		RESET ROLE; CREATE ROLE managers ROLE app; CREATE POLICY everything ON pay TO managers USING (true); SET ROLE app`)
	b := read("SELECT id FROM pay WHERE id > $1", "0")
	preparedAt := simple("SELECT prepare_time FROM pg_prepared_statements WHERE statement LIKE '%FROM pay%'")
	p.prepared(b)
	before := p.through.run(preparedAt)
	dial(p.t, p.proxy.DSN("postgres", pgtest.Superuser)).run(simple("REVOKE managers FROM app"))
	if rows := p.same(b); strings.Contains(rows, `"DataRow"`) {
		p.t.Errorf("the read returned %s, want no rows", rows)
	}
	p.prepared(b)
	if after := p.through.run(preparedAt); after == before {
		p.t.Errorf("the read is still prepared since %s, want a later time", after)
	}
}

func testEviction(p *pair) {
	pgtest.Long(p.t)
	const hot = "SELECT 'hot' FROM goods WHERE id = $1"
	p.prepared(read(hot, "1"))
	for i := range 10_000 {
		p.through.run(read(fmt.Sprintf("SELECT 'once' FROM goods WHERE id = %d", i)))
	}
	if kept, added := p.onServer("''hot''"), p.onServer("''once''"); kept != 1 || added != 0 {
		p.t.Errorf("the connection has %d statements that repeat and %d that do not", kept, added)
	}
	for i := range 10 {
		p.prepared(read(fmt.Sprintf("SELECT 'warm', %d", i)))
	}
	if n := p.onServer(""); n != 8 {
		p.t.Errorf("the connection has %d statements, although pool.statements is 8", n)
	}
}

// pgproxy runs a command against the running pgproxy, and returns its output.
func (p *pair) pgproxy(binary string, args ...string) string {
	out, _ := osexec.CommandContext(p.t.Context(), binary, args...).CombinedOutput() // the callers examine the output
	return string(out)
}

// noted waits until pgproxy status and pgproxy check both print text.
func (p *pair) noted(binary, text string) {
	p.t.Helper()
	await.True(p.t, "status and check say: "+text, func() bool {
		return strings.Contains(p.pgproxy(binary, "status", "--socket", p.proxy.Socket), text) && strings.Contains(p.pgproxy(binary, "check", p.proxy.Config), text)
	})
}

// testDatabases runs the same text in a second database, whose types differ and which at first has no event
// trigger.
func testDatabases(p *pair, binary string) {
	pgtest.Long(p.t)
	if err := p.cluster.Primary().Exec(p.t.Context(), "postgres", "CREATE DATABASE other OWNER app"); err != nil {
		p.t.Fatal(err)
	}
	const id = "00112233-4455-6677-8899-aabbccddeeff"
	o := newPair(p.t, p.cluster, p.proxy, "other")
	o.exec("CREATE TABLE goods AS SELECT '" + id + "'::uuid AS id")
	p.prepared(read(byKey, "1"))
	o.unnamed(read(byKey, id), read("SELECT $1::int", "1"))
	o.noted(binary, `pool.prepare has no effect in database "other", because the database does not report schema changes`)

	proxytest.SetUp(p.t, binary, p.cluster, "other")
	// Ending the connection that waits for the trigger saves its ten seconds between two checks.
	o.exec("RESET ROLE; SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'other' AND usename = '" + pgtest.MonitorUser + "'")
	o.prepared(read(byKey, id))

	o.exec("CREATE FUNCTION tenant() RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN current_setting(''app.tenant''); END'")
	o.noted(binary, `pool.prepare has no effect in database "other", because the function "tenant" is declared IMMUTABLE`)
	for _, tenant := range []string{"1", "2"} {
		o.same(simple("SET app.tenant = " + tenant))
		o.unnamed(read("SELECT tenant()"))
	}
}

// testReload changes pool.prepare under an open session.
func testReload(p *pair, binary string) {
	reload := func(from, to string) {
		text, err := os.ReadFile(p.proxy.Config)
		if err == nil {
			err = os.WriteFile(p.proxy.Config, []byte(strings.Replace(string(text), from, to, 1)), 0o600)
		}
		if err != nil {
			p.t.Fatal(err)
		}
		p.proxy.Signal(p.t, syscall.SIGHUP)
		await.True(p.t, "the file is loaded", func() bool {
			return strings.Contains(p.pgproxy(binary, "check", p.proxy.Config), "is running with this configuration")
		})
	}
	p.prepared(read(byKey, "1"))
	reload("except: [", "except: ['FROM goods', ")
	p.unnamed(read(byKey, "1"))
	reload("{except: ['FROM goods', ", "{user: other, except: [")
	p.unnamed(read(byKey, "1"))
	reload("user: other", "user: app")
	p.prepared(read(byKey, "1"))
}

func testReadOnlyRoute(p *pair) {
	p.through = dial(p.t, p.proxy.DSN("replica", pgtest.AppUser))
	p.prepared(read(byKey, "1"))
	p.prepared(describe(byKey), execute("2"))
	p.same(read(byKey, "x"))
	if got := p.through.run(read("DELETE FROM goods")); !strings.Contains(got, "25006") {
		p.t.Errorf("a write was not refused:\n%s", got)
	}
}

// testPausedReplay checks that a standby does not prepare a statement by a schema that the primary no longer has.
func testPausedReplay(p *pair) {
	const byTime = "SELECT count(*) FROM replayed WHERE at = $1"
	b := read(byTime, "2020-01-01 09:00+09")
	standby, ctx := p.cluster.Standbys()[0].Name, p.t.Context()
	must := func(err error) {
		if err != nil {
			p.t.Fatal(err)
		}
	}
	p.alter("CREATE TABLE replayed AS SELECT '2020-01-01'::timestamp AS at")
	p.prepared(b)
	must(p.cluster.PauseReplay(ctx, standby))
	p.exec("SET TimeZone = 'UTC'; ALTER TABLE replayed ALTER at TYPE timestamptz")
	// A read counts as unnamed only under a current catalog.
	await.True(p.t, "the standby runs the reads unnamed", func() bool {
		return p.counted("unnamed", func() {
			for range often {
				p.through.run(b)
			}
		}) == often
	}, nonstop, promptly)
	must(p.cluster.ResumeReplay(ctx, standby))
	must(p.cluster.WaitForCatchup(ctx))
	p.prepared(b)
	if n := p.proxy.Metric(p.t, `pgproxy_statements_total{backend="`+standby+`",route="standby"}`); n < 3*often {
		p.t.Errorf("the standby ran only %v statements", n)
	}
}

// testNewColumns adds columns to a table while sixteen clients read all of its columns.
func testNewColumns(p *pair) {
	pgtest.Long(p.t)
	const all = "SELECT * FROM widening WHERE id = $1"
	p.alter("CREATE TABLE widening AS SELECT 1 AS id")
	var done atomic.Bool
	var clients sync.WaitGroup
	defer clients.Wait()
	defer done.Store(true)
	for range 16 {
		w := dial(p.t, p.proxy.DSN(p.database, pgtest.AppUser))
		clients.Go(func() {
			for !done.Load() {
				if got := w.run(read(all, "1")); strings.Contains(got, "ErrorResponse") || !strings.Contains(got, "DataRow") {
					p.t.Errorf("a read failed:\n%s", got)
					return
				}
			}
		})
	}
	for i := range 3 {
		from := p.proxy.PrepareReads(p.t, "prepared")
		await.True(p.t, "the reads are prepared", func() bool { return p.t.Failed() || p.proxy.PrepareReads(p.t, "prepared") > from+500 }, nonstop, promptly)
		p.exec(fmt.Sprintf("ALTER TABLE widening ADD c%d int", i))
	}
}
