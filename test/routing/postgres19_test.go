package routing

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestPostgres19Routes checks where the statements that PostgreSQL 19 has added run.
func TestPostgres19Routes(t *testing.T) {
	pgtest.Since(t, 19)
	f, port := newFixture(t, "CREATE TABLE n (v int PRIMARY KEY); INSERT INTO n VALUES (0)"), pgtest.FreePort(t)
	p := f.start(t, proxytest.Options{
		Balance: "consistency: eventual", Listen: fmt.Sprintf("read_only: %q, tls: {mode: disable}, drain: 1s", port.Address()),
	})
	f.awaitStandbys(t, p)
	readOnly, err := pgconn.Connect(t.Context(), fmt.Sprint(p.DSN(pgtest.AppDatabase, pgtest.AppUser), " port=", port.Number))
	must(t, err)
	defer readOnly.Close(t.Context())
	for way := range protocols {
		f.runTransactions(t, connect(t, p), way, "SELECT lag(v) IGNORE NULLS OVER (ORDER BY v) FROM n -> standby; "+
			"SELECT error_on_null(v)::oid8, tid_block(ctid) FROM n -> standby; "+
			"SELECT random(date '2020-01-01', date '2021-01-01') -> primary; SELECT pause_state FROM pg_stat_recovery -> primary; "+
			"INSERT INTO n VALUES (0) ON CONFLICT (v) DO SELECT RETURNING v -> primary")
		f.runTransactions(t, readOnly, way, "WAIT FOR LSN '0/1' -> = success; REPACK n -> 25006")
	}
}

// TestPostgres19Wait checks that a read after WAIT FOR LSN sees a write that has bypassed pgproxy, although no standby has it.
func TestPostgres19Wait(t *testing.T) {
	pgtest.Since(t, 19)
	f := newFixture(t, "CREATE TABLE n AS SELECT 0 AS v")
	onStandbys := func(t *testing.T, sql string) {
		for _, s := range f.Standbys() {
			must(t, s.Exec(t.Context(), "postgres", sql))
		}
	}
	for _, mode := range []string{"session", "transaction"} {
		p := f.start(t, proxytest.Options{Balance: "transactions: until_write", Sections: "pool: {mode: " + mode + "}\n"})
		for _, begin := range []string{"SELECT 1", "BEGIN", "BEGIN READ ONLY", "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"} {
			for way := range protocols {
				t.Run(mode+"/"+begin+"/"+way.String(), func(t *testing.T) {
					f.awaitStandbys(t, p)
					conn := connect(t, p)
					f.runTransactions(t, conn, way, begin)
					onStandbys(t, "SELECT pg_wal_replay_pause()")
					defer onStandbys(t, "SELECT pg_wal_replay_resume()")
					v, err := f.Primary().QueryValue(t.Context(), pgtest.AppDatabase, "UPDATE n SET v = v + 1 RETURNING v::text")
					must(t, err)
					lsn, err := f.Primary().QueryValue(t.Context(), pgtest.AppDatabase, "SELECT pg_current_wal_flush_lsn()::text")
					must(t, err)
					f.runTransactions(t, conn, way, "WAIT FOR LSN '"+lsn+"' -> = success; SELECT v FROM n -> = "+v+"; COMMIT")
				})
			}
		}
	}
}
