package transparency

import (
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestUnopenedTransactions checks the transactions that have only read under until_write. They run on the primary.
func TestUnopenedTransactions(t *testing.T) {
	binary, c := proxytest.Build(t), pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	start := func(t *testing.T, sections string, without *pgtest.Server) *proxytest.Proxy {
		return proxytest.StartWith(t, binary, c, proxytest.Options{Tuned: true, Balance: "mode: off, read_functions: [listed]", Sections: sections, Without: without})
	}
	run := func(t *testing.T, proxy *proxytest.Proxy, name string, f func(*pair)) {
		t.Run(name, func(t *testing.T) {
			p := newPair(t, c, proxy, pgtest.AppDatabase)
			await.True(p.t, "a read needs no transaction", func() bool { return p.unopened("BEGIN", "TABLE goods", "COMMIT") }, nonstop, promptly)
			f(p)
		})
	}
	if err := c.Primary().Exec(t.Context(), pgtest.AppDatabase, "SET ROLE app; CREATE TABLE notes (n int); "+lastingSchema+goodsSchema); err != nil {
		t.Fatal(err)
	}
	t.Run("transaction mode", func(t *testing.T) {
		proxy := start(t, "pool: {mode: transaction, size: 1}\n", c.Standbys()[0])
		run(t, proxy, "pool", testSharedConnection)
		run(t, proxy, "scripts", testTransactionScripts)
		run(t, proxy, "cancel", testCanceledRead)
		run(t, proxy, "lasting effects", testLastingEffects)
		run(t, proxy, "schema change", testChangedRead)
		run(t, proxy, "notifications", testHeldNotification)
		run(t, proxy, "default level", testDefaultLevel)
	})
	t.Run("session mode", func(t *testing.T) {
		proxy := start(t, "pool: {mode: session}\n", nil)
		run(t, proxy, "scripts", testTransactionScripts)
		run(t, proxy, "idle_session_timeout", testIdleSession)
		run(t, proxy, "unknown level", testUnknownLevel)
	})
	t.Run("standby", func(t *testing.T) {
		proxy := proxytest.StartWith(t, binary, c, proxytest.Options{Tuned: true, Balance: "consistency: eventual", Sections: "pool: {mode: transaction}\n"})
		run(t, proxy, "refused read", testRefusedRead)
	})
	t.Run("limits", func(t *testing.T) {
		pgtest.Long(t)
		run(t, start(t, "pool: {mode: transaction}\nlimits: [{idle_in_transaction: 2s}]\n", nil), "idle", testIdleLimit)
	})
	t.Run("failover", func(t *testing.T) {
		run(t, start(t, "pool: {mode: transaction}\nfailover: {mode: external}\n", nil), "write", testFailover)
	})
}

// lastingSchema has functions that count as reads, but whose effects last until the end of the transaction.
const lastingSchema = `CREATE TABLE misses (n int);
	CREATE FUNCTION listed() RETURNS int LANGUAGE sql AS 'INSERT INTO misses VALUES (1) RETURNING n';
	CREATE FUNCTION opens() RETURNS refcursor STABLE LANGUAGE plpgsql
		AS $$DECLARE c refcursor := 'c'; BEGIN OPEN c FOR SELECT 7; RETURN c; END$$;`

func testLastingEffects(p *pair) {
	for _, script := range [][]string{{"BEGIN", "SELECT listed()", "ROLLBACK"}, {"BEGIN", "SELECT opens()", "FETCH ALL FROM c", "COMMIT"}} {
		if p.unopened(script...) {
			p.t.Errorf("%q ran without a transaction on the server, want one", script)
		}
	}
}

// turning returns the definition of a function that is a read or a write.
func turning(name string, writes bool) string {
	body := "STABLE AS 'SELECT 1'"
	if writes {
		body = "AS 'INSERT INTO misses VALUES (1) RETURNING n'"
	}
	return "CREATE OR REPLACE FUNCTION " + name + "() RETURNS int LANGUAGE sql " + body
}

// testChangedRead turns a read into a write while it waits for the only connection. ROLLBACK must undo the write.
func testChangedRead(p *pair) {
	p.alter(turning("waiting", false))
	holder := dial(p.t, p.proxy.DSN(p.database, pgtest.AppUser))
	holder.want(p.t, "BEGIN; LOCK notes")
	begin, query := simple("BEGIN"), simple("SELECT waiting()")
	if err := p.through.send(slices.Concat(begin, query)); err != nil {
		p.t.Fatal(err)
	}
	p.through.responses(begin) // pgproxy has classified the read too, because it was in the same packet
	holder.want(p.t, turning("waiting", true), "CREATE FUNCTION")
	holder.want(p.t, "COMMIT")
	if got := p.through.responses(query); !strings.Contains(got, "SELECT 1") {
		p.t.Errorf("the read returned\n%s\nwant a row", got)
	}
	p.through.want(p.t, "ROLLBACK")
	p.through.want(p.t, "TABLE misses", "SELECT 0")
}

// testRefusedRead turns a read into a write without a notification, so that only the standby's error reveals it.
func testRefusedRead(p *pair) {
	p.alter(turning("refused", false))
	p.exec("RESET ROLE; UPDATE pg_proc SET provolatile = 'v', prosrc = 'INSERT INTO misses VALUES (1) RETURNING n' WHERE proname = 'refused'")
	if err := p.cluster.WaitForCatchup(p.t.Context()); err != nil {
		p.t.Fatal(err)
	}
	const onStandby = `pgproxy_balanced_transactions_total{route="standby"}`
	await.True(p.t, "reads use the standby", func() bool {
		before := p.proxy.Metric(p.t, onStandby)
		return p.unopened("BEGIN", "TABLE goods", "COMMIT") && p.proxy.Metric(p.t, onStandby) > before
	}, nonstop, promptly)
	p.unopened("BEGIN", "SAVEPOINT a", "SELECT refused()", "ROLLBACK TO a", "COMMIT", "/* pgproxy:primary */ TABLE misses")
	p.through.want(p.t, "/* pgproxy:primary */ TABLE misses", "SELECT 0")
}

// unopened runs simple queries on both sessions, and reports whether a transaction ended without a server.
func (p *pair) unopened(statements ...string) bool {
	p.t.Helper()
	const series = "pgproxy_unopened_transactions_total"
	before := p.proxy.Metric(p.t, series)
	for _, sql := range statements {
		p.same(simple(sql))
	}
	return p.proxy.Metric(p.t, series) > before
}

// want runs a simple query through pgproxy, and checks that its responses contain each of the texts.
func (w *wire) want(t *testing.T, sql string, texts ...string) {
	t.Helper()
	got := w.run(simple(sql))
	if slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(got, text) }) {
		t.Fatalf("%s returned\n%s\nwant %q", sql, got, texts)
	}
}

// testSharedConnection lets two transactions read through a pool of one connection.
func testSharedConnection(p *pair) {
	other := newPair(p.t, p.cluster, p.proxy, p.database)
	p.same(simple("BEGIN"), read(byKey, "1"))
	other.same(simple("BEGIN"), read(byKey, "2"))
	p.prepared(read(byKey, "1"))
	other.prepared(simple("SELECT * FROM goods WHERE id = 2"))
	p.exec("UPDATE goods SET name = 'bell' WHERE id = 2")
	other.same(read(byKey, "2"), simple("COMMIT"))
	p.same(simple("DELETE FROM goods WHERE false"), simple("ROLLBACK"))

	// JDBC's forms: a BEGIN in the batch of the first read, and a COMMIT with a name.
	control := func(name, sql string) batch {
		return batch{&pgproto3.Parse{Name: name, Query: sql}, &pgproto3.Bind{PreparedStatement: name}, &pgproto3.Execute{MaxRows: 1}}
	}
	commit := batch{&pgproto3.Bind{PreparedStatement: "S_1"}, &pgproto3.Execute{MaxRows: 1}, &pgproto3.Sync{}}
	first := append(control("", "BEGIN"), read(byKey, "1")...)
	p.same(first, append(control("S_1", "COMMIT"), &pgproto3.Sync{}))
	p.prepared(first, commit)
	p.same(first, simple("DELETE FROM goods WHERE false"), commit)
	p.same(first, append(control("S_1", "COMMIT"), &pgproto3.Sync{}), commit) // the name is in use
}

func testTransactionScripts(p *pair) {
	const (
		fails = "SELECT 1 / (id - 2) FROM goods ORDER BY id"
		write = "INSERT INTO notes VALUES (1)"
	)
	for script, want := range map[string]bool{
		"COMMIT": true,
		"TABLE goods; SAVEPOINT a; SAVEPOINT b; SAVEPOINT a; RELEASE a; ROLLBACK TO a; END":    true,
		"SAVEPOINT a; " + fails + "; ROLLBACK TO a; TABLE goods; RELEASE a; COMMIT":            true,
		"SELECT missing FROM goods; COMMIT":                                                    true,
		fails + "; " + write + "; TABLE goods; SAVEPOINT a; COMMIT":                            false,
		"SAVEPOINT a; " + fails + "; " + write + "; ROLLBACK TO a; " + write + "; ROLLBACK":    false,
		"SAVEPOINT a; SAVEPOINT b; RELEASE a; ROLLBACK TO b; ROLLBACK TO a; COMMIT":            false,
		"SAVEPOINT a; TABLE goods; " + write + "; ROLLBACK TO a; TABLE goods; COMMIT":          false,
		"SAVEPOINT a; SET work_mem = 777; ROLLBACK TO a; COMMIT; SHOW work_mem":                false,
		"TABLE goods; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; ROLLBACK":                  false,
		"TABLE goods; SET TRANSACTION NOT DEFERRABLE; ROLLBACK":                                false,
		"SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; SHOW transaction_isolation; ROLLBACK":   false,
		"TABLE goods; BEGIN; SAVEPOINT select; COMMIT":                                         false,
		"TABLE goods; COMMIT AND CHAIN; " + write + "; ROLLBACK":                               false,
		"TABLE goods; VACUUM goods; ROLLBACK":                                                  false,
		"TABLE goods; DECLARE c CURSOR FOR TABLE goods; TABLE goods; FETCH c; COMMIT; FETCH c": false,
	} {
		if got := p.unopened(strings.Split("BEGIN; "+script, "; ")...); got != want {
			p.t.Errorf("%s: the transaction ended unopened: %v, want %v", script, got, want)
		}
	}
	// A write that is pipelined behind a read that fails must not run.
	p.same(slices.Concat(simple("BEGIN"), read(fails), read(write), simple("COMMIT")))
	p.through.want(p.t, "TABLE notes", "SELECT 0") // no script has committed its write

	now := read("SELECT $1::timestamptz", "now")
	p.through.want(p.t, "BEGIN")
	if first, second := p.through.run(now), p.through.run(now); first != second {
		p.t.Errorf("the parameter 'now' changed from\n%s\nto\n%s", first, second)
	}
	p.through.want(p.t, "COMMIT")
}

// testCanceledRead checks that a canceled read fails its transaction up to the savepoint.
func testCanceledRead(p *pair) {
	locker := dial(p.t, p.cluster.Primary().DSN(p.database, pgtest.AppUser))
	p.same(simple("BEGIN"), simple("SAVEPOINT a"))
	locker.run(simple("BEGIN; LOCK goods"))
	for _, w := range []*wire{p.through, p.direct} {
		if got := blockedRead(p, w, read(byKey, "1"), true); !strings.Contains(got, "57014") || !strings.Contains(got, `"TxStatus":"E"`) {
			p.t.Errorf("the canceled read returned\n%s\nwant 57014 and a failed transaction", got)
		}
	}
	locker.run(simple("COMMIT"))
	p.unopened("DELETE FROM goods", "ROLLBACK TO a", "TABLE goods", "COMMIT")
}

func testHeldNotification(p *pair) {
	witness := dial(p.t, p.proxy.DSN(p.database, pgtest.AppUser))
	witness.want(p.t, "LISTEN news")
	p.through.want(p.t, "LISTEN news")
	p.through.want(p.t, "BEGIN")
	witness.want(p.t, "NOTIFY news", "NotificationResponse")
	if got := p.through.run(simple("TABLE goods")); strings.Contains(got, "NotificationResponse") {
		p.t.Errorf("a notification arrived inside the transaction:\n%s", got)
	}
	got := p.through.run(simple("COMMIT"))
	await.True(p.t, "the notification arrives", func() bool {
		got += p.through.run(simple("SELECT 1"))
		return strings.Contains(got, "NotificationResponse")
	})
}

// testDefaultLevel checks that the reads of a session with a higher default level share their snapshot.
func testDefaultLevel(p *pair) {
	for _, owner := range []string{"DATABASE app", "ROLE app"} {
		p.exec("RESET ROLE; ALTER " + owner + " SET default_transaction_isolation = 'repeatable read'")
		var q *pair
		await.True(p.t, "a login has the new default", func() bool {
			q = newPair(p.t, p.cluster, p.proxy, p.database)
			return strings.Contains(q.through.run(simple("SHOW default_transaction_isolation")), "repeatable")
		}, promptly)
		for _, begin := range []string{"BEGIN", "BEGIN ISOLATION LEVEL READ COMMITTED"} {
			q.same(simple(begin), read(byKey, "1"))
			p.exec("UPDATE goods SET name = name || 's' WHERE id = 1")
			q.same(read(byKey, "1"), simple("COMMIT"))
		}
		p.exec("RESET ROLE; ALTER " + owner + " RESET ALL")
	}
}

// testUnknownLevel raises the server's default level between a transaction's read and its write, which must not run.
func testUnknownLevel(p *pair) {
	level := func(value string) {
		p.t.Helper()
		for _, sql := range []string{"ALTER SYSTEM SET default_transaction_isolation = '" + value + "'", "SELECT pg_reload_conf()"} {
			if err := p.cluster.Primary().Exec(p.t.Context(), "postgres", sql); err != nil {
				p.t.Fatal(err)
			}
		}
		// The postmaster signals its processes before it accepts another login.
		if err := p.cluster.Primary().AwaitTrue(p.t.Context(), "SELECT current_setting('default_transaction_isolation') = '"+value+"'"); err != nil {
			late.Fatal(p.t, err)
		}
	}
	p.same(simple("BEGIN"), simple("SELECT count(*) FROM notes"))
	level("serializable")
	defer level("read committed")
	p.through.want(p.t, "INSERT INTO notes VALUES (1)", "40001", `"TxStatus":"E"`)
	p.through.want(p.t, "COMMIT", "ROLLBACK")
}

func testIdleSession(p *pair) {
	w := dial(p.t, p.proxy.DSN(p.database, pgtest.AppUser)+" application_name=idler options='-c idle_session_timeout=500'")
	w.want(p.t, "BEGIN", `"T"`)
	w.want(p.t, "TABLE goods", "anvil")
	if err := p.cluster.Primary().AwaitTrue(p.t.Context(), "SELECT count(*) = 0 FROM pg_stat_activity WHERE application_name = 'idler'"); err != nil {
		late.Fatal(p.t, err)
	}
	w.want(p.t, "TABLE goods", "anvil", `"TxStatus":"T"`)
	w.want(p.t, "COMMIT", "COMMIT")
}

func testIdleLimit(p *pair) {
	p.same(simple("BEGIN"), read(byKey, "1"))
	if got := p.through.responses(simple("")); !strings.Contains(got, "25P03") {
		p.t.Errorf("the idle transaction received\n%s\nwant 25P03", got)
	}
}

// testFailover replaces the primary between a transaction's reads and its write.
func testFailover(p *pair) {
	p.same(simple("BEGIN"), simple("SAVEPOINT a"), read(byKey, "1"))
	ctx, standby := p.t.Context(), p.cluster.Standbys()[0].Name
	for _, err := range []error{p.cluster.WaitForCatchup(ctx), p.cluster.Primary().Kill(ctx), p.cluster.Promote(ctx, standby)} {
		if err != nil {
			p.t.Fatal(err)
		}
	}
	p.through.want(p.t, "TABLE goods", "anvil", `"TxStatus":"T"`)
	p.through.want(p.t, "DELETE FROM goods", "DELETE 2")
	p.through.want(p.t, "ROLLBACK TO a", `"TxStatus":"T"`)
	p.through.want(p.t, "INSERT INTO goods VALUES (3)", "INSERT 0 1")
	p.through.want(p.t, "COMMIT", "COMMIT")
	if got, err := p.cluster.Primary().QueryValue(ctx, p.database, "SELECT count(*) FROM goods"); got != "3" {
		p.t.Errorf("the new primary has %s rows (%v), want 3", got, err)
	}
}
