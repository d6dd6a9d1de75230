package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

type slowLine struct {
	Msg, User, Database, Application, Backend, Statement, Error string

	Duration  int    `json:"duration_ms"`
	Waited    int    `json:"waited_ms"`
	WaitedFor string `json:"waited_for"`
}

func TestSlowStatementsAreLogged(t *testing.T) {
	const slow = 100 * time.Millisecond
	lines := make(logLines, 1000)
	l := newShared(t, func(cfg *Config, s *Server) {
		cfg.LogSlow, cfg.Pool.Mode, cfg.Pool.Size, cfg.Pool.Wait = slow, pool.Transaction, 1, 2*slow
		if s != nil {
			s.logins = newLoginLog(slog.New(slog.NewJSONHandler(lines, nil)), func() bool { return false })
		}
	})
	next := func(what string) (line slowLine) {
		t.Helper()
		for patience := time.After(testPatience); ; {
			select {
			case text := <-lines:
				if strings.Contains(text, "secret") {
					t.Errorf("a value is logged: %s", text)
				}
				if !strings.Contains(text, what) {
					continue
				}
				if err := json.Unmarshal([]byte(text), &line); err != nil {
					t.Fatal(err)
				}
				if line.User != "app" || line.Database != "app" || line.Application != "shop" {
					t.Errorf("wrong client: %s", text)
				}
				return line
			case <-patience:
				t.Fatalf("the log does not say %q", what)
			}
		}
	}
	connect := func() *pgx.Conn {
		conn, err := pgx.Connect(t.Context(), appDSN(l.Server, "application_name=shop"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close(context.Background()) })
		return conn
	}
	conn, other := connect(), connect()
	run := func(conn *pgx.Conn, sql string, args ...any) {
		t.Helper()
		if _, err := conn.Exec(t.Context(), sql, args...); err != nil {
			t.Fatal(err)
		}
	}

	for _, mode := range []pgx.QueryExecMode{pgx.QueryExecModeSimpleProtocol, pgx.QueryExecModeExec, pgx.QueryExecModeCacheStatement, pgx.QueryExecModeCacheStatement} {
		run(conn, "SELECT pg_sleep(0.11), $1::text /* secret */ || 'secret'", mode, "secret")
		line := next("pg_sleep")
		for line.Duration-line.Waited < 100 { // on a busy machine, preparing the statement may have been slow too
			line = next("pg_sleep")
		}
		if line.Backend != "h1" || line.Statement != "select pg_sleep (?), ?::text || ?" {
			t.Errorf("%v: %+v", mode, line)
		}
	}

	run(other, "BEGIN")
	run(other, "INSERT INTO t VALUES (1)")
	_, err := conn.Exec(t.Context(), "DELETE FROM t")
	wantCode(t, err, "53300")
	if line := next("client got no server connection"); line.Waited < 200 || !strings.Contains(line.Error, "pool.size") {
		t.Errorf("%+v", line)
	}
	if line := next("delete from t"); line.WaitedFor != "pool" || line.Waited < 200 || line.Backend != "" {
		t.Errorf("%+v", line)
	}
	run(other, "ROLLBACK")

	l.lease(0)
	await.Until(t, "the proxy notices the lost lease", func(context.Context) error {
		if l.cluster.Availability() == upstream.PrimaryOpen {
			return errors.New("the primary is open, want it closed")
		}
		return nil
	})
	l.hold(2 * slow)
	_, err = conn.Exec(t.Context(), "TRUNCATE t")
	wantCode(t, err, "57P03")
	if line := next("truncate t"); line.WaitedFor != "primary" || line.Waited < 200 {
		t.Errorf("%+v", line)
	}
}
