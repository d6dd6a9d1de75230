package routing

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

// TestSnapshotImport imports the snapshots of each server on both ports, in the ways in which clients begin such a transaction.
func TestSnapshotImport(t *testing.T) {
	f := newFixture(t, `CREATE TABLE fixed AS SELECT 0 AS v;
		CREATE FUNCTION export() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN pg_export_snapshot(); END'`)
	const repeatable = "ISOLATION LEVEL REPEATABLE READ"
	forms := [][]string{
		{ // pg_dump
			"SELECT set_config(name, '64', false) FROM pg_settings WHERE name = 'work_mem'",
			"BEGIN", "SET TRANSACTION " + repeatable + ", READ ONLY", "%",
		},
		{"BEGIN READ ONLY " + repeatable, "SET LOCAL lock_timeout = 10000", "SET TimeZone = 'Asia/Tokyo'", "%"},
		{"BEGIN " + repeatable, "SET LOCAL TimeZone = 'Asia/Tokyo'", "%"},
		{"BEGIN READ ONLY", "SET TRANSACTION " + repeatable, "%"},
		{"BEGIN " + repeatable + "; %"},
		{"BEGIN; SET TRANSACTION " + repeatable, "%"},
	}
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			main, readOnly := f.startWithReadPort(t, mode)
			run := func(conn *pgconn.PgConn, p protocol, sql string) string {
				t.Helper()
				if strings.Contains(sql, ";") {
					p = simple
				}
				value, err := queryValue(t.Context(), conn, p, "", sql)
				if err != nil {
					t.Fatalf("%s (%s): %v", sql, p, err)
				}
				return value
			}
			var ids []string
			for i, conn := range []*pgconn.PgConn{main(), readOnly(), readOnly()} {
				run(conn, simple, "BEGIN "+repeatable)
				ids = append(ids, run(conn, simple, []string{"SELECT export()", "SELECT pg_catalog.pg_export_snapshot()"}[min(i, 1)]))
			}
			want := run(main(), simple, "/* pgproxy: primary */ TABLE fixed")
			run(main(), simple, "UPDATE fixed SET v = v + 1")
			must(t, f.WaitForCatchup(t.Context()))
			for _, login := range []func() *pgconn.PgConn{main, readOnly} {
				for i, form := range forms {
					conn := login()
					for j, id := range append(ids, ids[1]) {
						p := protocol((i + j) % int(protocols))
						for _, sql := range form {
							run(conn, p, strings.Replace(sql, "%", "SET TRANSACTION SNAPSHOT '"+id+"'", 1))
						}
						if got := run(conn, p, "TABLE fixed"); got != want {
							t.Errorf("%q with snapshot %d (%s) reads %s, want %s", form, j, p, got, want)
						}
						if got := run(conn, p, "SHOW lock_timeout"); i == 1 && got != "10s" {
							t.Errorf("%q with snapshot %d (%s) has lock_timeout %s, want 10s", form, j, p, got)
						}
						run(conn, p, "COMMIT")
					}
					if got := run(conn, simple, "SHOW TimeZone"); i == 1 && got != "Asia/Tokyo" {
						t.Errorf("%q leaves TimeZone %s, want Asia/Tokyo", form, got)
					}
					must(t, conn.Close(t.Context()))
				}
			}
		})
	}
}
