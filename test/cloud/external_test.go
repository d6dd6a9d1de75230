package cloud

import (
	"strconv"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

func awaitWriteOn(t *testing.T, p *proxytest.Proxy, s *pgtest.Server) {
	t.Helper()
	await.True(t, "a write succeeds on "+s.Name, func() bool {
		port, _ := ask(t.Context(), p.DSN(pgtest.AppDatabase, pgtest.AppUser), "INSERT INTO t VALUES (1) RETURNING port()")
		return port == strconv.Itoa(s.Port)
	})
}

// TestNoWALFunctions makes the WAL functions fail, as a product with its own replication does.
func TestNoWALFunctions(t *testing.T) {
	t.Parallel()
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	old, next := c.Primary(), c.Standbys()[0]
	execOn(t, old, pgtest.AppDatabase, whereSQL)
	p := proxytest.StartWith(t, binary, c, proxytest.Options{
		Operator: true, Balance: "consistency: eventual, read_functions: [port]", Sections: "pool: {mode: transaction}\n",
	})
	for _, database := range []string{"postgres", pgtest.AppDatabase} {
		execOn(t, old, database, `REVOKE EXECUTE ON FUNCTION pg_current_wal_insert_lsn, pg_last_wal_replay_lsn, pg_stat_get_wal_receiver, pg_collation_actual_version FROM PUBLIC;
			UPDATE pg_proc SET proname = 'hidden_' || proname WHERE proname = 'pg_last_xact_replay_timestamp'`)
	}
	execOn(t, old, "postgres", `UPDATE pg_proc SET proname = 'hidden_' || proname WHERE proname = 'pg_logical_emit_message';
		CREATE FUNCTION pg_catalog.pg_logical_emit_message(bool, text, text) RETURNS pg_lsn LANGUAGE plpgsql AS 'BEGIN RAISE feature_not_supported; END'`)
	dsn := p.DSN(pgtest.AppDatabase, pgtest.AppUser)
	status := func() string { return strings.Join(strings.Fields(pgproxy(t, "status", "--socket", p.Socket)), " ") }
	await.True(t, "status has a note for both servers", func() bool { return strings.Count(status(), "the server provides no WAL positions") == 2 })
	if _, err := connect(t, dsn).Exec(t.Context(), "ALTER TABLE t ADD m int"); err != nil { // makes pgproxy load the catalog again
		t.Fatal(err)
	}
	awaitWriteOn(t, p, old)
	for range 10 {
		if got := mustAsk(t, dsn, "SELECT port()"); got != strconv.Itoa(old.Port) {
			t.Fatalf("a read ran on port %s, want the primary's port %d", got, old.Port)
		}
	}
	for _, out := range []string{pgproxy(t, "check", "--servers", "-c", p.Config), p.Log()} {
		if want := "provides no WAL positions"; !strings.Contains(out, want) {
			t.Errorf("want %q in:\n%s", want, out)
		}
	}

	execOn(t, next, "postgres", "SELECT pg_promote()")
	await.True(t, "two primaries cause an outage", func() bool { return strings.Contains(status(), "NO PRIMARY; WRITES FAIL") })
	if out, want := pgproxy(t, "adopt", next.Name, "--yes", "--socket", p.Socket), "stop or detach"; !strings.Contains(out, want) {
		t.Errorf("adopt prints %q, want %q", out, want)
	}
	if err := old.Stop(t.Context(), pgtest.StopImmediate); err != nil {
		t.Fatal(err)
	}
	awaitWriteOn(t, p, next)
	await.True(t, "a write probe ends the outage", func() bool { return strings.HasPrefix(status(), "primary "+next.Name) })
	if strings.Contains(p.Log(), "flush WAL") {
		t.Error("a catalog load has failed for lack of a WAL function, want it to succeed")
	}
}

// TestPrimaryShutsDown promotes a standby during a smart shutdown, in which the old primary keeps its sessions and
// its other standby.
func TestPrimaryShutsDown(t *testing.T) {
	t.Parallel()
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 2})
	old, next := c.Primary(), c.Standbys()[0]
	execOn(t, old, pgtest.AppDatabase, whereSQL)
	p := proxytest.StartWith(t, binary, c, proxytest.Options{Sections: "failover: {mode: external}\n"})
	direct, open := connect(t, old.DSN("postgres", pgtest.Superuser)), connect(t, p.DSN(pgtest.AppDatabase, pgtest.AppUser))
	if _, err := open.Exec(t.Context(), "BEGIN; INSERT INTO t VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	data := mustAsk(t, old.DSN("postgres", pgtest.Superuser), "SHOW data_directory")
	if out, err := old.Command(t.Context(), "pg_ctl", "stop", "-D", data, "-m", "smart", "-W").CombinedOutput(); err != nil {
		t.Fatalf("pg_ctl stop: %v: %s", err, out)
	}
	execOn(t, next, "postgres", "SELECT pg_promote()")
	awaitWriteOn(t, p, next)
	if _, err := open.Exec(t.Context(), "COMMIT"); err == nil {
		t.Error("COMMIT on the old primary has succeeded, want an error")
	}
	await.True(t, "the old primary has no session of a client", func() bool {
		var n int
		return direct.QueryRow(t.Context(), "SELECT count(*) FROM pg_stat_activity WHERE usename = $1", pgtest.AppUser).Scan(&n) == nil && n == 0
	})
}
