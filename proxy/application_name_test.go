package proxy

import (
	"cmp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestApplicationsShareConnections checks that clients that differ only in application_name share a server
// connection, and that each sees its own name there, even after RESET.
func TestApplicationsShareConnections(t *testing.T) {
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 1 })
	clients := make(map[string]*pgx.Conn)
	for _, name := range []string{"first", "it's the second"} {
		config, err := pgx.ParseConfig(appDSN(l.Server, ""))
		if err != nil {
			t.Fatal(err)
		}
		config.RuntimeParams["application_name"] = name
		config.DefaultQueryExecMode = pgx.QueryExecModeExec // DISCARD ALL would drop pgx's prepared statements
		conn, err := pgx.ConnectConfig(t.Context(), config)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(t.Context())
		clients[name] = conn
	}
	for _, c := range []struct{ change, want string }{ // an empty want means the client's original name
		{"SELECT 1", ""},
		{"SET application_name = 'changed'", "changed"},
		{"RESET application_name", ""},
		{"/* by the framework */ SET application_name = 'commented'", "commented"},
		{"SET application_name TO DEFAULT -- by the framework", ""},
		{"SET application_name TO nodefault", "nodefault"},
		{"RESET ALL; SELECT 1; SET application_name = 'again'", "again"},
		{"BEGIN READ WRITE; SELECT 1; COMMIT", "again"},
		{"RESET ALL", ""},
		{"SET application_name = 'other'; SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL", ""},
		{"DISCARD ALL", ""},
	} {
		for _, conn := range clients {
			if _, err := conn.Exec(t.Context(), c.change); err != nil {
				t.Fatalf("%s: %v", c.change, err)
			}
		}
		for name, conn := range clients {
			want := cmp.Or(c.want, name)
			var got string
			if err := conn.QueryRow(t.Context(), "SHOW application_name").Scan(&got); err != nil {
				t.Fatal(err)
			}
			if told := conn.PgConn().ParameterStatus("application_name"); got != want || told != want {
				t.Errorf("after %s the name is %q, and the client was told %q; want %q", c.change, got, told, want)
			}
		}
	}
	if n := len(l.cluster.Pools.Conns()); n != 1 {
		t.Errorf("%d server connections, want 1", n)
	}
}

// TestApplicationNameIsCleaned compares the name that operators and clients see with the one that PostgreSQL shows without
// pgproxy. In transaction mode the clients share one server connection.
func TestApplicationNameIsCleaned(t *testing.T) {
	const seen = "SELECT application_name FROM pg_stat_activity WHERE pid = pg_backend_pid()"
	l := newLeased(t, 0, func(cfg *Config, _ *Server) { cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 1 })
	connectAs := func(dsn, name string) *pgx.Conn {
		config, err := pgx.ParseConfig(dsn)
		if err != nil {
			t.Fatal(err)
		}
		config.RuntimeParams["application_name"] = name
		conn, err := pgx.ConnectConfig(t.Context(), config)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.PgConn().Conn().Close() })
		return conn
	}
	for _, name := range []string{"caf\xe9\x1b[31m", "two\nlines\x7f", "café", strings.Repeat("A", 9000), strings.Repeat("x", 62) + "é"} {
		want := value(t, connectAs(l.pg.Primary().DSN(pgtest.AppDatabase, pgtest.AppUser), name), seen)
		conn := connectAs(appDSN(l.Server, ""), name)
		told := conn.PgConn().ParameterStatus("application_name")
		if _, err := conn.Exec(t.Context(), "RESET ALL"); err != nil {
			t.Fatal(err)
		}
		got, after := value(t, conn, seen), conn.PgConn().ParameterStatus("application_name")
		listed := slices.ContainsFunc(l.Sessions(), func(s SessionInfo) bool { return s.Application == want })
		if got != want || told != want || after != want || !listed {
			t.Errorf("%.70q: the server has %q, the client was told %.70q and %.70q, listed: %v; want %q", name, got, told, after, listed, want)
		}
	}
}
