package proxy

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
)

// serveConsole runs a Server on which the role stats may use the PgBouncer console. exists says whether the
// servers have a real database named pgbouncer.
func serveConsole(t *testing.T, exists bool) (s *Server, stop func()) {
	t.Helper()
	cfg := testConfig(t)
	cfg.Auth.StatsUsers = []string{"stats"}
	s = newTest(t, cfg, newFakeCluster(testState("127.0.0.1:1")), Deps{Version: "pgproxy 1.0.0, commit abc"})
	s.cluster.Accounts = func(context.Context, auth.AccountName) *auth.Access {
		a := &auth.Access{Account: auth.Account{Role: 1}, CanLogin: true}
		if !exists {
			a.Entry = auth.EntryNoDatabase
		}
		return a
	}
	return s, runTest(t, s)
}

// TestConsoleEnters checks that only the configured roles get the console, and only if no real database has
// its name.
func TestConsoleEnters(t *testing.T) {
	s, _ := serveConsole(t, false)
	connect(t, dsn(s.Addr(), "stats", "x", "pgbouncer", ""))
	for _, tt := range []struct{ user, database, hint string }{
		{"app", "pgbouncer", "auth.stats_users"}, {"stats", "other", ""}, {"app", "pgproxy", "pgproxy status"}, {"stats", "pgproxy", "database pgbouncer"},
	} {
		_, err := pgconn.Connect(t.Context(), dsn(s.Addr(), tt.user, "x", tt.database, ""))
		if refused, ok := errors.AsType[*pgconn.PgError](err); !ok || refused.Code != pgerrcode.InvalidCatalogName || !strings.Contains(refused.Hint, tt.hint) || (tt.hint == "") != (refused.Hint == "") {
			t.Errorf("%s enters %s: %v", tt.user, tt.database, err)
		}
	}
	s, _ = serveConsole(t, true)
	if conn, err := pgconn.Connect(t.Context(), dsn(s.Addr(), "stats", "x", "pgbouncer", "")); err == nil {
		if _, err := conn.Exec(t.Context(), "SHOW VERSION").ReadAll(); err == nil {
			t.Error("the console has taken the place of a database")
		}
	}
}

// TestConsoleAnswers checks that every SHOW command works in both query protocols, and that administrative
// commands fail with the name of the pgproxy equivalent.
func TestConsoleAnswers(t *testing.T) {
	s, stop := serveConsole(t, false)
	d := s.cluster.Database("app").Stats.Shard(0)
	d.Add(stats.Queries, 123_456_789)
	d.AddDuration(stats.QueryTime, 0, 5_000_000)
	conn := connect(t, dsn(s.Addr(), "stats", "x", "pgbouncer", ""))
	empty := []string{"servers", "MEM", "DNS_HOSTS", "DNS_ZONES", "PEERS", "PEER_POOLS"}
	for _, what := range []string{"pools", "CLIENTS;", "servers", "STATS", "STATS_TOTALS", "STATS_AVERAGES", "TOTALS", "DATABASES", "LISTS", "CONFIG", "VERSION", "USERS", "STATE", "SOCKETS", "ACTIVE_SOCKETS", "MEM", "DNS_HOSTS", "DNS_ZONES", "PEERS", "PEER_POOLS", "client_encoding"} {
		for _, mode := range []pgx.QueryExecMode{pgx.QueryExecModeCacheStatement, pgx.QueryExecModeExec, pgx.QueryExecModeSimpleProtocol} {
			rows, err := conn.Query(t.Context(), "SHOW "+what, mode)
			if err != nil {
				t.Fatalf("SHOW %s: %v", what, err)
			}
			n := 0
			for ; rows.Next(); n++ {
				if _, err := rows.Values(); err != nil {
					t.Errorf("SHOW %s: %v", what, err)
				}
			}
			if rows.Err() != nil || n == 0 && !slices.Contains(empty, what) {
				t.Errorf("SHOW %s: %d rows, %v", what, n, rows.Err())
			}
		}
	}
	var database string
	var queries, microseconds int
	skip := new(any)
	err := conn.QueryRow(t.Context(), "SHOW STATS_TOTALS").Scan(&database, skip, skip, &queries, skip, skip, skip, &microseconds, skip, skip, skip, skip, skip)
	if err != nil || database != "app" || queries != 123_456_789 || microseconds != 5000 {
		t.Errorf("SHOW STATS_TOTALS: %d queries in %s, %d µs, %v", queries, database, microseconds, err)
	}
	if err := conn.Ping(t.Context()); err != nil {
		t.Errorf("ping: %v", err)
	}
	for sql, want := range map[string]string{"PAUSE": "pgproxy pause", "kill_client 5;": "pgproxy kill", "SET pool_mode = 'session'": "pgproxy.yaml", "SELECT 1": `no command "SELECT 1" (SQLSTATE 08P01)`} {
		if _, err := conn.Exec(t.Context(), sql); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", sql, err, want)
		}
	}
	stop() // must not wait for an idle console client
	if _, err := conn.Exec(t.Context(), "SHOW VERSION"); err == nil {
		t.Error("the console goes on behind the end of pgproxy")
	}
}

// TestConsoleSessions checks that an operator can list and kill console sessions, and that names are
// sanitized.
func TestConsoleSessions(t *testing.T) {
	s, _ := serveConsole(t, false)
	s.cluster.Database("caf\xe9\x1b[31m")
	conn := connect(t, dsn(s.Addr(), "stats", "x", "pgbouncer", ""))
	results, err := conn.PgConn().Exec(t.Context(), "SHOW STATS").ReadAll()
	if err != nil || string(results[0].Rows[0][0]) != "caf??[31m" {
		t.Fatalf("SHOW STATS: %+v, %v", results, err)
	}
	all := s.Sessions()
	if len(all) != 1 || all[0].User != "stats" || all[0].Database != "pgbouncer" || all[0].State != "idle" {
		t.Fatalf("sessions: %+v", all)
	}
	if err := s.Kill(all[0].ID); err != nil {
		t.Fatal(err)
	}
	wantCode(t, conn.PgConn().WaitForNotification(t.Context()), pgerrcode.AdminShutdown) // a killed session

	conn = connect(t, dsn(s.Addr(), "stats", "x", "pgbouncer", ""))
	long := "SHOW " + strings.Repeat("x", 1<<20)
	_, err = conn.PgConn().Exec(t.Context(), long).ReadAll()
	wantCode(t, err, pgerrcode.ProgramLimitExceeded)
	wantCode(t, conn.PgConn().ExecParams(t.Context(), long, nil, nil, nil, nil).Read().Err, pgerrcode.ProgramLimitExceeded)
	if _, err := conn.Exec(t.Context(), "SHOW VERSION"); err != nil {
		t.Errorf("after a command that is too long: %v", err)
	}
}

// TestConsoleHasItsOwnLimit checks that the number of console clients is limited, although they do not count
// toward max_clients.
func TestConsoleHasItsOwnLimit(t *testing.T) {
	s, _ := serveConsole(t, false)
	s.consoles.admitted.Add(maxConsoleClients - 1)
	connect(t, dsn(s.Addr(), "stats", "x", "pgbouncer", ""))
	_, err := pgconn.Connect(t.Context(), dsn(s.Addr(), "stats", "x", "pgbouncer", ""))
	wantCode(t, err, pgerrcode.TooManyConnections) // one client too many
}

// TestConsoleWhenNeeded checks that the console accepts a login while max_clients is reached and the server
// is down.
func TestConsoleWhenNeeded(t *testing.T) {
	const user = "stats"
	l := newLeased(t, 0, func(cfg *Config, _ *Server) {
		cfg.Auth.StatsUsers, cfg.Auth.Cache = []string{user}, 0
		cfg.Listen.MaxClients, cfg.Limits = 1, []LimitConfig{{MaxClients: 1}}
	})
	l.exec("h1", "postgres", "CREATE ROLE stats LOGIN PASSWORD 'secret'")
	// the next periodic lookup is 10 s away
	l.lookUpConsoleRole(t.Context(), auth.AccountName{User: user, Database: consoleDatabase})
	l.client()
	_, err := pgconn.Connect(t.Context(), appDSN(l.Server, ""))
	wantCode(t, err, pgerrcode.TooManyConnections) // a second ordinary client exceeds max_clients
	connect(t, dsn(l.Addr(), user, "secret", "pgbouncer", ""))

	if err := l.pg.Primary().Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	_, err = pgconn.Connect(t.Context(), dsn(l.Addr(), user, "wrong", "pgbouncer", ""))
	wantCode(t, err, pgerrcode.InvalidPassword) // a wrong password
	_, err = pgconn.Connect(t.Context(), dsn(l.Addr(), user, "secret", "postgres", ""))
	wantCode(t, err, pgerrcode.CannotConnectNow) // a real database is unavailable

	results, err := connect(t, dsn(l.Addr(), user, "secret", "pgbouncer", "")).PgConn().Exec(t.Context(), "SHOW CONFIG").ReadAll()
	if err != nil || !slices.ContainsFunc(results[0].Rows, func(row [][]byte) bool { return string(row[0]) == "log_pooler_errors" }) {
		t.Errorf("SHOW CONFIG lacks the row that check_postgres looks for: %v", err)
	}
}

// TestConsoleRolesAreLookedUpInAdvance checks that console roles are cached without a prior login, so that
// they work during an outage.
func TestConsoleRolesAreLookedUpInAdvance(t *testing.T) {
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Auth.StatsUsers = []string{pgtest.AppUser} })
	await.Until(t, "the role is known", func(context.Context) error {
		if l.consoleRoles.get(pgtest.AppUser) == nil {
			return errors.New("it was not looked up")
		}
		return nil
	})
}

// wantCounted checks that the console shows the given numbers of clients and of statements for the test's
// database. The statements must have run outside transaction blocks.
func (l *leased) wantCounted(clients, statements int) {
	l.t.Helper()
	conn := connect(l.t, dsn(l.Addr(), pgtest.AppUser, pgtest.Password(pgtest.AppUser), "pgbouncer", ""))
	var got struct{ transactions, queries, received, sent, logins int }
	row := conn.QueryRow(l.t.Context(), "SHOW STATS")
	skip := new(any)
	if err := row.Scan(skip, skip, &got.transactions, &got.queries, &got.received, &got.sent, skip, skip, skip, skip, skip, skip, &got.logins,
		skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip); err != nil {
		l.t.Fatal(err)
	}
	if got.transactions < statements || got.queries < got.transactions || got.received < 20*statements || got.sent < 10*statements || got.logins != clients {
		l.t.Errorf("the console has counted %+v, want %d clients with %d statements", got, clients, statements)
	}
	if _, err := l.client().Exec(l.t.Context(), "SHOW pools"); err == nil || !strings.Contains(err.Error(), "database pgbouncer") {
		l.t.Errorf("SHOW pools in another database: %v", err)
	}
	rows, _ := conn.Query(l.t.Context(), "SHOW CLIENTS")
	if all, err := pgx.CollectRows(rows, pgx.RowToMap); err != nil || len(all) != clients+2 {
		l.t.Errorf("SHOW CLIENTS: %v, %v, want %d clients, one that has come, and the console's", all, err, clients)
	}
}
