package routing

import (
	"context"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// startWithReadPort starts pgproxy in a pool mode, and returns functions that log in on the main and on the read-only port.
// The primary has weight 0.
func (f *fixture) startWithReadPort(t *testing.T, mode string) (main, readOnly func() *pgconn.PgConn) {
	t.Helper()
	port := pgtest.FreePort(t).Number
	p := f.start(t, proxytest.Options{
		Balance: "consistency: eventual", Sections: "pool: {mode: " + mode + "}\n",
		Listen: fmt.Sprintf(`tls: {mode: disable}, drain: 1s, read_only: "127.0.0.1:%d"`, port),
	})
	f.awaitStandbys(t, p)
	return func() *pgconn.PgConn { return connect(t, p) }, func() *pgconn.PgConn {
		conn, err := pgconn.Connect(t.Context(), fmt.Sprintf("%s port=%d", p.DSN(pgtest.AppDatabase, pgtest.AppUser), port))
		must(t, err)
		t.Cleanup(func() { _ = conn.Close(context.Background()) })
		return conn
	}
}

// TestReloadIsReported checks that open sessions are told a reloaded value with their next result, and new ones at login.
func TestReloadIsReported(t *testing.T) {
	f := newFixture(t, "CREATE TABLE fixed AS SELECT 0 AS v")
	// The monitor's own values must not hide a reload.
	must(t, f.Primary().Exec(t.Context(), "postgres", "ALTER ROLE "+pgtest.MonitorUser+" SET TimeZone = 'UTC'"))
	must(t, f.WaitForCatchup(t.Context()))
	type session struct {
		conn      *pgconn.PgConn
		name, sql string
	}
	var open []session
	var logins []func() *pgconn.PgConn
	for _, mode := range []string{"session", "transaction"} {
		main, readOnly := f.startWithReadPort(t, mode)
		logins = append(logins, main, readOnly)
		for range 2 { // in transaction mode, only one of them gets the server's own message
			open = append(open, session{main(), mode + " mode, standby", "TABLE fixed"},
				session{main(), mode + " mode, primary", "SELECT random()"}, session{readOnly(), mode + " mode, read-only", "TABLE fixed"})
		}
	}
	for _, step := range [][2]string{{"TimeZone", "Asia/Tokyo"}, {"TimeZone", "Etc/GMT"}, {"IntervalStyle", "iso_8601"}, {"default_transaction_read_only", "on"}} {
		name, value := step[0], step[1]
		for _, login := range logins { // leave idle connections and cached parameters
			conn := login()
			must(t, conn.Exec(t.Context(), "TABLE fixed").Close())
			must(t, conn.Close(t.Context()))
		}
		f.setEverywhere(t, name, value)
		for i, login := range logins {
			// These sessions run no statement, which would make their connections notice the reload.
			await.Until(t, fmt.Sprintf("login %d reports the new %s", i, name), func(ctx context.Context) error {
				conn := login()
				defer conn.Close(ctx)
				return await.Equal(conn.ParameterStatus(name), value)
			})
		}
		for _, s := range open {
			must(t, s.conn.Exec(t.Context(), s.sql).Close())
			if got := s.conn.ParameterStatus(name); got != value {
				t.Errorf("%s: the client knows %s = %q, want %q", s.name, name, got, value)
			}
		}
	}
}
