package proxy

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestProvenLoginsAreNotShared checks, in both pool modes, that a client admitted without a password does not
// get a connection that was opened with one.
func TestProvenLoginsAreNotShared(t *testing.T) {
	for _, mode := range []pool.Mode{pool.Session, pool.Transaction} {
		l := newShared(t, func(cfg *Config, _ *Server) { cfg.Pool.Mode = mode })
		if err := l.client().Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		l.await("h1", ofClients("true"), "1") // the connection stays in the pool
		l.mustReload(func(cfg *Config) { cfg.Auth.HBAFile = writeFile(t, "host all all all trust\n") })
		if got := attempt(t.Context(), appDSN(l.Server, "")); !strings.HasPrefix(got, "FATAL|57P03|") {
			t.Errorf("mode %s: by trust: %s", mode, got)
		}
	}
}

// TestWhatServersTellOfRoles checks that the built-in HBA rules and group matching use the role attributes
// from the server's catalog.
func TestWhatServersTellOfRoles(t *testing.T) {
	l := newLeased(t, 0, nil)
	for _, sql := range []string{
		"CREATE ROLE dba SUPERUSER LOGIN", "CREATE ROLE cdc REPLICATION LOGIN", "CREATE ROLE reader LOGIN",
		"GRANT EXECUTE ON FUNCTION pgproxy.user_lookup(text) TO reader",
		"CREATE ROLE staff", "CREATE ROLE team IN ROLE staff", "CREATE ROLE ann LOGIN NOINHERIT IN ROLE team",
	} {
		l.exec("h1", "postgres", sql)
	}
	rules, err := auth.ParseHBA(strings.NewReader("host all +staff all trust\nhost all all all reject\n"), "groups")
	if err != nil {
		t.Fatal(err)
	}
	listed := auth.Listed{Networks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}
	l.cluster.Auth.SetRules(l.cluster.Settings().HBA.WithListed(listed), nil)
	start := func(user string) auth.Method {
		x := l.cluster.Auth.Prepare(auth.ConnInfo{Remote: netip.MustParseAddr("192.0.2.1"), User: user, Database: pgtest.AppDatabase})
		access := l.cluster.Accounts(t.Context(), auth.AccountName{User: user, Database: pgtest.AppDatabase})
		if access == nil {
			t.Fatalf("%s: nobody knows it", user)
		}
		x.Know(access.Present())
		x.Start(t.Context())
		return x.Rule.Method
	}
	for _, user := range []string{"dba", "cdc", "reader", pgtest.MonitorUser} {
		if got := start(user); got != auth.MethodReject {
			t.Errorf("%s from another host: %v, want it refused", user, got)
		}
	}
	for _, user := range []string{"ann", pgtest.AppUser, "nobody"} {
		if got := start(user); got != auth.MethodSCRAM {
			t.Errorf("%s from another host: %v, want scram-sha-256", user, got)
		}
	}
	if got := strings.Join(l.cluster.Auth.Notices(), "\n"); !strings.Contains(got, `host all "dba" 192.0.2.1/32 scram-sha-256`) {
		t.Errorf("an operator is told %q", got)
	}
	l.cluster.Auth.SetRules(rules, nil)
	for user, want := range map[string]auth.Method{"ann": auth.MethodTrust, "dba": auth.MethodReject, "nobody": auth.MethodReject} {
		if got := start(user); got != want {
			t.Errorf("%s: %v, want %v", user, got, want)
		}
	}
}

// logLines is a log destination from which a test can receive each line.
type logLines chan string

func (l logLines) Write(b []byte) (int, error) { l <- string(b); return len(b), nil }

// TestConnectionsAreLogged checks that the log shows each client's user and address, and the server and
// process that it used.
func TestConnectionsAreLogged(t *testing.T) {
	lines := make(logLines, 1000)
	l := newShared(t, func(cfg *Config, s *Server) {
		cfg.LogConnections = true
		if s != nil {
			s.logins = newLoginLog(slog.New(slog.NewTextHandler(lines, nil)), func() bool { return true })
		}
	})
	next := func(what string) string {
		t.Helper()
		patience := time.After(testPatience)
		for {
			select {
			case line := <-lines:
				if strings.Contains(line, what) {
					return line
				}
			case <-patience:
				t.Fatalf("the log does not say %q", what)
			}
		}
	}
	conn := l.client()
	pid := value(t, conn, "pg_backend_pid()::text")
	began := next(`msg="client logged in"`)
	if err := conn.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	left := next(`msg="client left"`)
	for _, word := range []string{"user=app", "database=" + pgtest.AppDatabase, "client=127.0.0.1:", "method=scram-sha-256", "tls=false"} {
		if !strings.Contains(began, word) || !strings.Contains(left, word) {
			t.Errorf("%s is missing:\n%s%s", word, began, left)
		}
	}
	if !strings.Contains(left, "backend=h1 server_pid="+pid+"\n") {
		t.Errorf("process %s is missing: %s", pid, left)
	}
}

// TestApplicationNameHasTheHost checks that the server sees each client's address in application_name, even
// if clients share connections.
func TestApplicationNameHasTheHost(t *testing.T) {
	for _, mode := range []pool.Mode{pool.Session, pool.Transaction} {
		l := newShared(t, func(cfg *Config, _ *Server) { cfg.Pool.AddHost, cfg.Pool.Mode = true, mode })
		for name, want := range map[string]string{
			"":                       "127.0.0.1",
			"billing":                "billing - 127.0.0.1",
			strings.Repeat("x", 100): strings.Repeat("x", 51) + " - 127.0.0.1",
		} {
			cfg, err := pgx.ParseConfig(appDSN(l.Server, ""))
			if err != nil {
				t.Fatal(err)
			}
			if name != "" {
				cfg.RuntimeParams["application_name"] = name
			}
			conn, err := pgx.ConnectConfig(t.Context(), cfg)
			if err != nil {
				t.Fatal(err)
			}
			const seen = "SELECT application_name FROM pg_stat_activity WHERE pid = pg_backend_pid()"
			if got := value(t, conn, seen); got != want || conn.PgConn().ParameterStatus("application_name") != want {
				t.Errorf("%s: %q is %q, told %q", mode, name, got, conn.PgConn().ParameterStatus("application_name"))
			}
			if err := conn.Close(t.Context()); err != nil {
				t.Error(err)
			}
		}
	}
}
