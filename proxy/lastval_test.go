package proxy

import (
	"errors"
	"fmt"
	"testing"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestLastValueIsOnesOwn checks that lastval never returns another session's value, even on a connection
// where another session has used a sequence.
func TestLastValueIsOnesOwn(t *testing.T) {
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 2 })
	exec := func(c *pgx.Conn, sql string) {
		t.Helper()
		if _, err := c.PgConn().Exec(t.Context(), sql).ReadAll(); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
	a, b := l.client(), l.client()
	exec(a, "CREATE SEQUENCE s; CREATE TABLE counted (n int)")
	lastval := func() (n int64) {
		t.Helper()
		if err := a.QueryRow(t.Context(), "SELECT lastval()", pgx.QueryExecModeSimpleProtocol).Scan(&n); err != nil {
			t.Fatal(err)
		}
		return n
	}
	for range 2 {
		exec(a, "BEGIN")
		exec(b, "SELECT nextval('s')") // runs on the other connection
		awaitUsed(t, l.Server, 1)
		exec(a, "SELECT nextval('s')")
		own := lastval()
		exec(a, "COMMIT")
		awaitIdle(t, l.Server)
		exec(b, "BEGIN") // b acquires the most recently released connection
		exec(a, "INSERT INTO counted VALUES (1)")
		exec(b, "COMMIT")
		var got int64
		err := a.QueryRow(t.Context(), "SELECT lastval()", pgx.QueryExecModeSimpleProtocol).Scan(&got)
		if err != nil {
			wantCode(t, err, pgerrcode.ObjectNotInPrerequisiteState)
		} else if got != own {
			t.Errorf("lastval %d, want the session's own %d", got, own)
		}
		_, err = b.PgConn().Exec(t.Context(), "SELECT currval('s') + 0").ReadAll()
		if err != nil {
			wantCode(t, err, pgerrcode.ObjectNotInPrerequisiteState)
		}
	}
	exec(a, "SELECT nextval('s')")
	last, next := lastval(), int64(0)
	if err := a.QueryRow(t.Context(), "SELECT last_value FROM s", pgx.QueryExecModeSimpleProtocol).Scan(&next); err != nil {
		t.Fatal(err)
	}
	if last != next {
		t.Errorf("lastval %d, want %d", last, next)
	}
}

// TestLastValueIsRemembered checks that lastval is correct if a session first calls it after many writes, and
// another session has used its connection in between.
func TestLastValueIsRemembered(t *testing.T) {
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 1 })
	a, b := l.client(), l.client()
	if _, err := a.Exec(t.Context(), "CREATE TABLE numbered (id serial, n int)"); err != nil {
		t.Fatal(err)
	}
	insert := func(c *pgx.Conn) (id int64) {
		t.Helper()
		if err := c.QueryRow(t.Context(), "INSERT INTO numbered (n) VALUES (1) RETURNING id").Scan(&id); err != nil {
			t.Fatal(err)
		}
		return id
	}
	for range 5 {
		insert(a)
	}
	for _, mode := range []pgx.QueryExecMode{pgx.QueryExecModeSimpleProtocol, pgx.QueryExecModeExec, pgx.QueryExecModeCacheStatement, pgx.QueryExecModeCacheStatement} {
		own := insert(a)
		awaitIdle(t, l.Server)
		insert(b)
		awaitIdle(t, l.Server)
		// does not use the sequence
		if _, err := a.Exec(t.Context(), "INSERT INTO numbered VALUES (0, 1)"); err != nil {
			t.Fatal(err)
		}
		awaitIdle(t, l.Server)
		insert(b)
		var got int64
		if err := a.QueryRow(t.Context(), "SELECT lastval()", mode).Scan(&got); err != nil || got != own {
			t.Errorf("%v: lastval %d (%v), want %d", mode, got, err, own)
		}
	}
}

// TestLastValueNeedsThePrivilege checks that the cached value is refused under a role that may read no sequence, and only then.
func TestLastValueNeedsThePrivilege(t *testing.T) {
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 1 })
	l.exec("h1", pgtest.AppDatabase, `CREATE ROLE clerk; CREATE ROLE visitor; GRANT clerk, visitor TO app;
		CREATE SEQUENCE s; GRANT USAGE ON s TO app, clerk`)
	a, b := l.client(), l.client()
	own := value(t, a, "nextval('s')")
	awaitIdle(t, l.Server)
	for _, mode := range []pgx.QueryExecMode{pgx.QueryExecModeSimpleProtocol, pgx.QueryExecModeCacheStatement} {
		for _, role := range []string{"visitor", "clerk", "NONE"} {
			if _, err := a.Exec(t.Context(), "SET ROLE "+role); err != nil {
				t.Fatal(err)
			}
			value(t, b, "nextval('s')")
			var got int64
			err := a.QueryRow(t.Context(), "SELECT lastval()", mode).Scan(&got)
			if role == "visitor" {
				if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != pgerrcode.InsufficientPrivilege && e.Code != pgerrcode.ObjectNotInPrerequisiteState {
					t.Errorf("%v: lastval as %s is %d (%v), want 42501 or 55000", mode, role, got, err)
				}
			} else if err != nil || fmt.Sprint(got) != own {
				t.Errorf("%v: lastval as %s is %d (%v), want %s", mode, role, got, err, own)
			}
		}
	}
}
