package proxy

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestChangedResultInATransaction checks that a prepared statement whose result type has changed fails inside
// a transaction and aborts it, even on a connection where it was never prepared.
func TestChangedResultInATransaction(t *testing.T) {
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 2 })
	exec := func(c *pgx.Conn, sql string) error {
		_, err := c.PgConn().Exec(t.Context(), sql).ReadAll()
		return err
	}
	must := func(c *pgx.Conn, sql string) {
		t.Helper()
		if err := exec(c, sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
	a, b := l.client(), l.client()
	for _, c := range []struct{ table, change, code string }{
		{"same", "", ""},
		{"wider", "ALTER TABLE wider ADD m int", "0A000"},
		{"gone", "DROP TABLE gone", "42P01"},
	} {
		must(b, "CREATE TABLE "+c.table+" (n int)")
		if _, err := a.PgConn().Prepare(t.Context(), c.table, "SELECT * FROM "+c.table, nil); err != nil {
			t.Fatal(err)
		}
		must(b, "BEGIN") // b acquires the most recently used connection
		must(a, "BEGIN")
		must(b, c.change)
		must(b, "COMMIT")
		err := a.PgConn().ExecPrepared(t.Context(), c.table, nil, nil, nil).Read().Err
		next := exec(a, "SELECT 1")
		if c.code == "" && (err != nil || next != nil) {
			t.Fatal(err, next)
		} else if c.code != "" {
			wantCode(t, err, c.code)
			wantCode(t, next, "25P02")
		}
		must(a, "ROLLBACK")
	}
}
