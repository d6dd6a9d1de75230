package routing

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestRecoveryConflict lets VACUUM of another table end work on a standby after the client has received rows.
func TestRecoveryConflict(t *testing.T) {
	f := newFixture(t, `CREATE TABLE fixed AS SELECT 0 AS v; CREATE TABLE busy AS SELECT 0 AS v;
		CREATE FUNCTION slow(n int) RETURNS text LANGUAGE plpgsql AS
		$$ BEGIN IF n = 100 AND pg_is_in_recovery() THEN PERFORM pg_sleep(60); END IF; RETURN repeat('x', 1000); END $$`)
	f.setEverywhere(t, "hot_standby_feedback", "off")
	f.setEverywhere(t, "max_standby_streaming_delay", "0")
	const export = "SELECT slow(n) FROM generate_series(1, 100) n"
	for _, c := range []struct {
		name     string
		before   []string
		last     string
		readOnly bool
	}{
		{"query", nil, export, false},
		{"transaction", []string{beginReport, aRead}, export, false},
		{"savepoint", []string{beginReport, aRead, "SAVEPOINT a"}, export, false},
		{"idle transaction", []string{beginReport, aRead}, aRead, false},
		{"read-only port", nil, export, true},
		{"idle transaction on the read-only port", []string{beginReport, aRead}, aRead, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			ctx, port := t.Context(), pgtest.FreePort(t)
			p := counted{f.start(t, proxytest.Options{
				Balance: "consistency: eventual, max_lag: 0s, read_functions: [slow]", Operator: true,
				Listen: fmt.Sprintf("read_only: %q, tls: {mode: disable}, drain: 1s", port.Address()),
			})}
			f.awaitStandbys(t, p.Proxy)
			p.checkHint(t, "hot_standby_feedback", false)
			begin := func() *pgconn.PgConn {
				dsn := p.DSN(pgtest.AppDatabase, pgtest.AppUser)
				if c.readOnly {
					dsn += fmt.Sprint(" port=", port.Number)
				}
				conn, err := pgconn.Connect(ctx, dsn)
				must(t, err)
				t.Cleanup(func() { _ = conn.Close(context.Background()) })
				for _, sql := range c.before {
					must(t, conn.Exec(ctx, sql).Close())
				}
				return conn
			}

			conn := begin()
			if c.last != export {
				f.vacuumBusy(t)
			}
			rows := conn.ExecParams(ctx, c.last, nil, nil, nil, nil)
			if rows.NextRow() {
				f.vacuumBusy(t)
			}
			_, err := rows.Close()
			if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != "40001" ||
				!strings.Contains(e.Message, "conflict with recovery") || !strings.Contains(e.Detail, "row versions") {
				t.Fatalf("the client got %#v, want 40001 with PostgreSQL's message and detail", err)
			}
			if p.checkHint(t, "hot_standby_feedback", true); c.readOnly {
				return
			}
			sql, tag := f.mark(c.last)
			must(t, begin().Exec(ctx, sql).Close())
			if got := f.role(t, tag); got != "primary" {
				t.Errorf("the next attempt ran on %q, want the primary", got)
			}
		})
	}
}

// vacuumBusy removes a row version that all existing snapshots can see, and waits until the standbys have replayed that.
func (f *fixture) vacuumBusy(t *testing.T) {
	t.Helper()
	must(t, f.Primary().Exec(t.Context(), pgtest.AppDatabase, "UPDATE busy SET v = v + 1"))
	await.Until(t, "no client has a snapshot on a standby", func(ctx context.Context) error {
		must(t, f.Primary().Exec(ctx, pgtest.AppDatabase, "VACUUM busy"))
		must(t, f.WaitForCatchup(ctx))
		for _, s := range f.Servers[1:] {
			n, err := s.QueryValue(ctx, "postgres", "SELECT count(backend_xmin) FROM pg_stat_activity WHERE usename = '"+pgtest.AppUser+"'")
			if must(t, err); n != "0" {
				return fmt.Errorf("%s has %s snapshots", s.Name, n)
			}
		}
		return nil
	})
}
