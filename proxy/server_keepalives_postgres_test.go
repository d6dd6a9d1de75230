package proxy

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestServerKeepalives checks the server's side of new connections, while the operator sets more and more values.
func TestServerKeepalives(t *testing.T) {
	t.Parallel()
	const show = "SELECT concat_ws(' ', current_setting('tcp_keepalives_idle'), current_setting('tcp_keepalives_interval')," +
		" current_setting('tcp_keepalives_count'), current_setting('tcp_user_timeout'))"
	l := newLeased(t, 0, nil)
	l.exec("h1", "postgres", "ALTER ROLE app REPLICATION")
	check := func(what string, conn *pgconn.PgConn, want string) {
		t.Helper()
		results, err := conn.Exec(t.Context(), show).ReadAll()
		if err != nil {
			t.Fatal(err)
		}
		if got := string(results[0].Rows[0][0]); got != want {
			t.Errorf("%s: idle, interval, count and user timeout = %s, want %s", what, got, want)
		}
	}
	for i, c := range []struct{ alter, params, want, wantOwn string }{
		{"", "", "10 5 7 0", "10 5 7 0"},
		{"", "replication=database", "10 5 7 0", "10 5 7 0"},
		{"", "tcp_keepalives_idle=11 options=--tcp-keepalives-count=2", "11 5 2 0", "10 5 7 0"},
		{"SYSTEM SET tcp_keepalives_idle = 60", "", "60 5 7 0", "60 5 7 0"},
		{"ROLE app SET tcp_keepalives_interval = 6", "", "60 6 7 0", "60 5 7 0"},
		{"DATABASE app SET tcp_keepalives_count = 3", "", "60 6 3 0", "60 5 7 0"},
		{"SYSTEM RESET tcp_keepalives_idle", "", "10 6 3 0", "10 5 7 0"},
		{"ROLE " + pgtest.MonitorUser + " SET tcp_keepalives_idle = 20", "replication=database", "10 6 3 0", "20 5 7 0"},
	} {
		if c.alter != "" {
			l.exec("h1", "postgres", "ALTER "+c.alter)
			before := l.ask("h1", "SELECT now()::text FROM pg_reload_conf()")
			l.await("h1", "SELECT (pg_conf_load_time() > '"+before+"')::text", "true")
		}
		// Each value of lock_timeout needs a new server connection.
		conn := connect(t, appDSN(l.Server, fmt.Sprintf("lock_timeout=%dh %s", i+1, c.params))).PgConn()
		for _, sql := range []string{"SELECT 1", "RESET ALL", "DISCARD ALL"} {
			if _, err := conn.Exec(t.Context(), sql).ReadAll(); err != nil {
				t.Fatal(err)
			}
			check(fmt.Sprintf("client with %q after %q and %s", c.params, c.alter, sql), conn, c.want)
		}
		config, err := l.cluster.Connector.ProbeConfig(l.pg.Primary().Address())
		if err != nil {
			t.Fatal(err)
		}
		own, err := pgconn.ConnectConfig(t.Context(), config)
		if err != nil {
			t.Fatal(err)
		}
		check(fmt.Sprintf("monitor after %q", c.alter), own, c.wantOwn)
		own.Close(t.Context())
	}
}
