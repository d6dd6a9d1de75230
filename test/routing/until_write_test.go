package routing

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// untilWriteScripts lists transactions. A statement may be followed by "-> expectation", which is the kind of server
// that must run it, "= value" or an SQLSTATE.
var untilWriteScripts = map[string]string{
	"reads only":          "BEGIN; SELECT v FROM fixed -> standby; SELECT count(*) FROM fixed -> standby; COMMIT",
	"a write after reads": "BEGIN; SELECT v FROM fixed -> standby; UPDATE n SET v = 7 -> primary; SELECT v FROM n -> = 7; SELECT v FROM fixed -> primary; ROLLBACK; SELECT v FROM n -> = 0",
	"a write first":       "START TRANSACTION; UPDATE n SET v = 0 -> primary; SELECT v FROM fixed -> primary; ROLLBACK",
	"an empty one":        "BEGIN; COMMIT",
	"savepoints and SET LOCAL": "BEGIN; SET LOCAL work_mem = '77kB'; SAVEPOINT a; SET LOCAL work_mem = '88kB'; SELECT v FROM fixed -> standby; " +
		"UPDATE n SET v = 7; SHOW work_mem -> = 88kB; ROLLBACK TO a; SHOW work_mem -> = 77kB; SELECT v FROM n -> = 0; COMMIT",
	"the time": "BEGIN; SELECT v FROM fixed -> standby; SELECT now() -> primary; UPDATE n SET at = DEFAULT; SELECT at = now() FROM n -> = t; ROLLBACK",
	"an error": "BEGIN; SELECT v FROM fixed -> standby; SAVEPOINT a; SELECT 1/v FROM fixed -> 22012; SELECT 1 -> 25P02; ROLLBACK TO a; UPDATE n SET v = 0; ROLLBACK",
	"a timeout": "BEGIN; SAVEPOINT a; SET LOCAL statement_timeout = 200; SELECT count(*) FROM generate_series(1, 3000) a, generate_series(1, 3000) b, generate_series(1, 3000) c -> 57014; " +
		"UPDATE n SET v = 7 -> 25P02; ROLLBACK TO a; UPDATE n SET v = 0; ROLLBACK",
	"it is not read-only":    "BEGIN; SELECT v FROM fixed -> standby; SHOW transaction_read_only -> = off; COMMIT",
	"it becomes read-only":   "BEGIN; SET TRANSACTION READ ONLY; SELECT v FROM fixed -> standby; UPDATE n SET v = 7 -> 25006; ROLLBACK",
	"a later level":          "BEGIN; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; SELECT v FROM fixed -> primary; SHOW transaction_isolation -> = serializable; COMMIT",
	"a level that is late":   "BEGIN; SELECT v FROM fixed -> standby; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE -> 25001; ROLLBACK",
	"a higher level":         "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT v FROM fixed -> primary; COMMIT",
	"a higher default level": "SET default_transaction_isolation = 'repeatable read'; BEGIN; SELECT v FROM fixed -> primary; COMMIT; RESET ALL",
	"the default level":      "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN; SELECT v FROM fixed -> standby; COMMIT",
	"a hint":                 "/* pgproxy: primary */ BEGIN; SELECT v FROM fixed -> primary; COMMIT",
	"a row lock":             "BEGIN; SELECT v FROM fixed -> standby; SELECT v FROM fixed FOR UPDATE -> primary; ROLLBACK",
	"an advisory lock":       "SELECT pg_advisory_lock(1); BEGIN; SELECT v FROM fixed -> primary; COMMIT; SELECT pg_advisory_unlock(1)",
	"a chain":                "BEGIN; SELECT v FROM fixed -> standby; COMMIT AND CHAIN; UPDATE n SET v = 0; ROLLBACK",
}

// TestUntilWrite checks balance.transactions: until_write on real servers.
func TestUntilWrite(t *testing.T) {
	f := newFixture(t, "CREATE TABLE fixed AS SELECT 0 AS v; CREATE TABLE n (v int, at timestamptz DEFAULT now()); INSERT INTO n VALUES (0); "+
		"CREATE TABLE counters AS SELECT k, 0 AS v FROM generate_series(0, 3) k")
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			// With eventual consistency, the server of a read does not depend on the speed of the standbys.
			p := f.start(t, proxytest.Options{Balance: "transactions: until_write, consistency: eventual", Sections: "pool: {mode: " + mode + "}\n"})
			f.awaitStandbys(t, p)
			for name, script := range untilWriteScripts {
				for way := range protocols {
					t.Run(name+"/"+way.String(), func(t *testing.T) { f.runTransactions(t, connect(t, p), way, script) })
				}
			}
			t.Run("an open portal", func(t *testing.T) { fetchAcrossWrite(t, connect(t, p)) })
			t.Run("the time as a parameter", func(t *testing.T) { f.bindTime(t, connect(t, p)) })
			t.Run("a lost standby", func(t *testing.T) { f.loseStandbyInTransaction(t, connect(t, p)) })
		})
	}
	p := f.start(t, proxytest.Options{Balance: "transactions: until_write, mode: session", Sections: "pool: {mode: transaction}\n", Metrics: true, Operator: true})
	f.awaitStandbys(t, p)
	t.Run("shares", func(t *testing.T) { f.checkTransactionShares(t, p) })
	t.Run("read your writes", func(t *testing.T) { incrementCounters(t, p) })
	t.Run("the server's default level", func(t *testing.T) {
		p := f.start(t, proxytest.Options{Balance: "transactions: until_write, consistency: eventual", Health: "interval: 100ms, " + proxytest.Patient})
		f.awaitStandbys(t, p)
		for _, s := range f.Servers {
			must(t, s.Exec(t.Context(), "postgres", "ALTER SYSTEM SET default_transaction_isolation = 'serializable'"))
			must(t, s.Exec(t.Context(), "postgres", "SELECT pg_reload_conf()"))
		}
		conn := connect(t, p)
		await.Until(t, "a transaction starts on the primary", func(ctx context.Context) error {
			must(t, conn.Exec(ctx, "BEGIN").Close())
			sql, tag := f.mark("SAVEPOINT a")
			must(t, conn.Exec(ctx, sql).Close())
			must(t, conn.Exec(ctx, "ROLLBACK").Close())
			return await.Equal(f.role(t, tag), "primary")
		})
		f.runTransactions(t, connect(t, p), simple, "BEGIN; SELECT v FROM fixed -> primary; UPDATE n SET v = 0; ROLLBACK; "+
			"BEGIN ISOLATION LEVEL READ COMMITTED; SELECT v FROM fixed -> standby; UPDATE n SET v = 0; ROLLBACK")
	})
}

// TestTransactionTimeout checks that a move does not give a transaction more time. A delay can only end the transaction
// earlier. make test-versions runs this test with a server that has the setting.
func TestTransactionTimeout(t *testing.T) {
	pgtest.Long(t)
	f := newFixture(t, "CREATE TABLE fixed AS SELECT 0 AS v; CREATE TABLE n AS SELECT 0 AS v")
	p := f.start(t, proxytest.Options{Balance: "transactions: until_write, consistency: eventual", Sections: "pool: {mode: transaction}\n"})
	f.awaitStandbys(t, p)
	const move = "BEGIN; SET LOCAL work_mem = 999; SELECT v FROM fixed -> standby; UPDATE n SET v = 0 -> primary; "
	conn := connect(t, p)
	f.runTransactions(t, conn, simple, move+"COMMIT")
	known, err := queryValue(t.Context(), conn, simple, "", "SELECT current_setting('transaction_timeout', true)")
	if must(t, err); known == "" {
		t.Log("the server has no transaction_timeout, so only the move was tested")
		return
	}
	for _, value := range []string{"0", "1d", "1h", "10min", "601s", "600001ms", "2147483647ms"} {
		f.runTransactions(t, conn, simple, "SET transaction_timeout = '"+value+"'; "+move+"SHOW transaction_timeout -> = "+value+"; COMMIT")
	}
	const sleep = "/* pgproxy: standby */ SELECT pg_sleep(1.5); "
	for _, begin := range []string{
		"BEGIN; SET LOCAL transaction_timeout = '2s'; " + sleep,
		"SET transaction_timeout = '2s'; BEGIN; SET LOCAL work_mem = 999; " + sleep,
		"SET transaction_timeout = '2s'; BEGIN READ ONLY; " + sleep,
		"SET transaction_timeout = '2s'; BEGIN; idle; ",
		"SET transaction_timeout = '2s'; BEGIN READ ONLY; " + setTenant + "; idle; ",
	} {
		conn := connect(t, p)
		for sql := range strings.SplitSeq(begin+"SELECT count(*) FROM pg_class; SELECT pg_sleep(0.6); COMMIT", "; ") {
			if sql == "idle" {
				time.Sleep(1500 * time.Millisecond) // the transaction ages before its first result
			} else if err = conn.Exec(t.Context(), sql).Close(); err != nil {
				break
			}
		}
		if err == nil || code(err) != "25P04" && !conn.IsClosed() {
			t.Errorf("%sa transaction of more than 2 s ended with %s, want 25P04", begin, code(err))
		}
	}
}

// runTransactions runs a script in the notation of untilWriteScripts.
func (f *fixture) runTransactions(t *testing.T, conn *pgconn.PgConn, way protocol, script string) {
	t.Helper()
	for step := range strings.SplitSeq(script, "; ") {
		text, want, _ := strings.Cut(step, " -> ")
		sql, tag := f.mark(text)
		value, err := queryValue(t.Context(), conn, way, "s"+strconv.Itoa(f.tag), sql)
		got := ""
		switch {
		case err != nil:
			got = code(err)
		case want == "primary", want == "standby":
			got = f.role(t, tag)
		case want != "":
			got = "= " + value
		}
		if got != want {
			t.Fatalf("%s: got %q (%v), want %q", text, got, err, want)
		}
		if strings.HasPrefix(text, "BEGIN") && conn.TxStatus() != 'T' {
			t.Fatalf("%s: the transaction status is %c", text, conn.TxStatus())
		}
	}
}

// fetchAcrossWrite fetches a result in parts and writes in between, as JDBC does with a fetch size.
func fetchAcrossWrite(t *testing.T, conn *pgconn.PgConn) {
	must(t, conn.Exec(t.Context(), "BEGIN").Close())
	must(t, conn.Exec(t.Context(), "SELECT v FROM fixed").Close())
	rows := 0
	for _, batch := range [][]pgproto3.FrontendMessage{
		{&pgproto3.Parse{Query: "SELECT generate_series(1, 3)"}, &pgproto3.Bind{DestinationPortal: "p"}, &pgproto3.Execute{Portal: "p", MaxRows: 1}, &pgproto3.Sync{}},
		{&pgproto3.Query{String: "UPDATE n SET v = 0"}},
		{&pgproto3.Execute{Portal: "p"}, &pgproto3.Sync{}},
		{&pgproto3.Query{String: "ROLLBACK"}},
	} {
		for _, m := range batch {
			conn.Frontend().Send(m)
		}
		must(t, conn.Frontend().Flush())
		for ready := false; !ready; {
			m, err := conn.ReceiveMessage(t.Context())
			must(t, err)
			switch m := m.(type) {
			case *pgproto3.ErrorResponse:
				t.Fatal(m.Message)
			case *pgproto3.DataRow:
				rows++
			case *pgproto3.ReadyForQuery:
				ready = true
			}
		}
	}
	if rows != 3 {
		t.Errorf("the portal returned %d rows, want 3", rows)
	}
}

// bindTime checks that the parameter 'now' has one value throughout a transaction, or fails with 40001.
func (f *fixture) bindTime(t *testing.T, conn *pgconn.PgConn) {
	now := func() string {
		r := conn.ExecParams(t.Context(), "SELECT $3::timestamptz, $1::int, $2::int", [][]byte{nil, []byte("1"), []byte(" Now")}, nil, []int16{0, 0, 0}, nil).Read()
		if r.Err != nil {
			return code(r.Err)
		}
		return string(r.Rows[0][0])
	}
	f.runTransactions(t, conn, simple, "BEGIN; SELECT v FROM fixed -> standby")
	before := now()
	f.runTransactions(t, conn, simple, "UPDATE n SET v = 0 -> primary")
	if after := now(); after != before {
		t.Errorf("'now' is %s after a write, want %s", after, before)
	}
	f.runTransactions(t, conn, simple, "ROLLBACK; BEGIN READ ONLY")
	before = now()
	f.runTransactions(t, conn, simple, "SELECT random() -> primary")
	if after := now(); after != before && after != "40001" {
		t.Errorf("'now' is %s after a read-only transaction has moved, want %s or 40001", after, before)
	}
}

// loseStandbyInTransaction ends the transaction's process on the standby. The client must not notice.
func (f *fixture) loseStandbyInTransaction(t *testing.T, conn *pgconn.PgConn) {
	// On a slow machine, the idle transaction may leave its standby first.
	await.True(t, "one standby's transaction is lost", func() bool {
		f.runTransactions(t, conn, simple, "ROLLBACK; BEGIN; SAVEPOINT a; SET LOCAL work_mem = 999; SELECT v FROM fixed -> standby")
		ended := 0
		for _, s := range f.Servers[1:] {
			const open = "FROM pg_stat_activity WHERE state = 'idle in transaction' AND usename = '" + pgtest.AppUser + "'"
			n, err := s.QueryValue(t.Context(), "postgres", "SELECT count(pg_terminate_backend(pid)) "+open)
			must(t, err)
			must(t, s.AwaitTrue(t.Context(), "SELECT count(*) = 0 "+open))
			if n != "0" {
				ended++
			}
		}
		return ended == 1
	})
	f.runTransactions(t, conn, simple, "SELECT v FROM fixed -> primary; UPDATE n SET v = 7; ROLLBACK TO a; SELECT v FROM n -> = 0; COMMIT")
}

// checkTransactionShares checks that the reads of transactions that write nothing follow the weights.
func (f *fixture) checkTransactionShares(t *testing.T, p *proxytest.Proxy) {
	sql, tag := f.mark("SELECT v FROM fixed")
	must(t, f.WaitForCatchup(t.Context()))
	for range 4 {
		conn := connect(t, p)
		// A session stays on a standby once it has reached one.
		await.Until(t, "a standby serves a read", func(ctx context.Context) error {
			first, tag := f.mark("SELECT 1")
			must(t, conn.Exec(ctx, first).Close())
			return await.Equal(f.role(t, tag), "standby")
		})
		for range 10 {
			for _, sql := range []string{"BEGIN", sql, "COMMIT"} {
				must(t, conn.Exec(t.Context(), sql).Close())
			}
		}
		got := f.count(t, tag)[0]
		if !maps.Equal(got, map[string]int{"h1": 0, "h2": 10, "h3": 0}) && !maps.Equal(got, map[string]int{"h1": 0, "h2": 0, "h3": 10}) {
			t.Errorf("the reads of one session ran on %v, want all 10 on one standby", got)
		}
	}
	if got := p.Metric(t, `pgproxy_balanced_transactions_total{route="standby"}`); got != 40 {
		t.Errorf("the metrics count %v transactions on standbys, want 40", got)
	}
}

// incrementCounters lets each of several applications increment its counter by reading and then writing it. Each
// application alternates between two connections, so a stale read would lose an increment. The
// cluster is paused several times meanwhile.
func incrementCounters(t *testing.T, p *proxytest.Proxy) {
	const rounds = 40
	group, ctx := errgroup.WithContext(t.Context())
	operator, err := pcp.NewClient(pcp.Target{Socket: p.Socket})
	must(t, err)
	defer operator.Close()
	for k := range 4 {
		conns := [...]*pgconn.PgConn{connect(t, p), connect(t, p)}
		group.Go(func() error {
			for i := range rounds {
				for _, step := range [][2]string{
					{"BEGIN", ""},
					{"SELECT v FROM fixed", "0"},
					{fmt.Sprint("SELECT v FROM counters WHERE k = ", k), strconv.Itoa(i)},
					{fmt.Sprintf("UPDATE counters SET v = %d WHERE k = %d", i+1, k), ""},
					{"COMMIT", ""},
				} {
					if got, err := queryValue(ctx, conns[i%2], protocol(k%2), "", step[0]); err != nil || got != step[1] {
						return fmt.Errorf("%s: got %q and the error %s, want %q", step[0], got, code(err), step[1])
					}
				}
			}
			return nil
		})
	}
	for range 5 {
		_, err := operator.Pause(t.Context(), patience, 0, func([]pcp.Session) error { return nil })
		must(t, err)
		_, err = operator.Resume(t.Context())
		must(t, err)
	}
	must(t, group.Wait())
	if p.Metric(t, `pgproxy_balanced_transactions_total{route="primary"}`) == 0 {
		t.Error("no transaction has moved")
	}
}
