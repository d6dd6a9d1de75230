package cloud

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// pgproxy runs a command, and returns its output even if it fails.
func pgproxy(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), binary, args...).CombinedOutput()
	if len(out) == 0 {
		t.Fatalf("pgproxy %v: %v", args, err)
	}
	return string(out)
}

// warningsOf runs sql as user, and returns the start of each warning, up to its colon.
func warningsOf(t *testing.T, s *pgtest.Server, database, user, sql string) (warnings []string) {
	t.Helper()
	config, err := pgconn.ParseConfig(s.DSN(database, user))
	if err != nil {
		t.Fatal(err)
	}
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		what, _, _ := strings.Cut(n.Message, ":")
		warnings = append(warnings, what)
	}
	conn, err := pgconn.ConnectConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	if _, err := conn.Exec(t.Context(), sql).ReadAll(); err != nil {
		t.Fatalf("as %s: %v", user, err)
	}
	return warnings
}

// TestSetupWithoutSuperuser runs setup-sql as administrators with each combination of privileges. It must warn of
// exactly the steps that have no effect.
func TestSetupWithoutSuperuser(t *testing.T) {
	t.Parallel()
	s := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	execOn(t, s, "postgres", "REVOKE CONNECT ON DATABASE postgres FROM PUBLIC")
	for i := range 8 {
		admin, monitor := fmt.Sprint("admin", i), fmt.Sprint("monitor", i)
		grants := fmt.Sprintf("DROP SCHEMA IF EXISTS pgproxy CASCADE; ALTER DATABASE postgres OWNER TO postgres;"+
			"CREATE ROLE %[1]s LOGIN CREATEROLE PASSWORD '%[2]s'; GRANT CONNECT ON DATABASE postgres TO %[1]s;", admin, pgtest.Password(admin))
		for bit, grant := range []string{"GRANT pg_monitor TO %s WITH ADMIN OPTION;", "ALTER DATABASE postgres OWNER TO %s;", "GRANT SELECT ON pg_authid TO %s;"} {
			if i&(1<<bit) != 0 {
				grants += fmt.Sprintf(grant, admin)
			}
		}
		execOn(t, s, "postgres", grants)
		want := []string{"the event trigger was not created"}
		sql := pgproxy(t, "setup-sql", "--user", monitor)
		got := warningsOf(t, s, "postgres", admin, sql)
		for warning, effect := range map[string]string{
			"pg_monitor was not granted":                      "pg_has_role('%s', 'pg_monitor', 'USAGE')",
			"CONNECT was not granted":                         "has_database_privilege('%s', 'postgres', 'CONNECT')",
			"the function for the auth query was not created": "EXISTS (SELECT FROM pg_proc WHERE proname = 'user_lookup' AND has_function_privilege('%s', oid, 'EXECUTE'))",
		} {
			if mustAsk(t, s.DSN("postgres", pgtest.Superuser), "SELECT "+fmt.Sprintf(effect, monitor)) == "f" {
				want = append(want, warning)
			}
		}
		again := warningsOf(t, s, "postgres", admin, sql)
		if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) || !slices.Equal(got, again) || i == 7 && len(got) != 1 {
			t.Errorf("%s\nwarnings %q, then %q, want %q", grants, got, again, want)
		}
		warningsOf(t, s, "postgres", pgtest.Superuser, sql)
		if got := warningsOf(t, s, "postgres", admin, sql); got != nil {
			t.Errorf("%s\nwarnings after a superuser has run the SQL: %q", grants, got)
		}
	}
}

// TestTriggerOfAnAdministrator checks that pgproxy relies on an event trigger whose owner is no superuser. Stock
// PostgreSQL lets only a superuser create one, so the owner loses that attribute afterwards.
func TestTriggerOfAnAdministrator(t *testing.T) {
	t.Parallel()
	c := pgtest.StartCluster(t, pgtest.Options{})
	execOn(t, c.Primary(), "postgres", fmt.Sprintf("CREATE ROLE admin LOGIN SUPERUSER PASSWORD '%s'", pgtest.Password("admin")))
	warningsOf(t, c.Primary(), pgtest.AppDatabase, "admin", pgproxy(t, "setup-sql", "--trigger-only"))
	execOn(t, c.Primary(), "postgres", "ALTER ROLE admin NOSUPERUSER")
	p := proxytest.StartWith(t, binary, c, proxytest.Options{Sections: "pool: {mode: transaction}\n"})
	await.True(t, "the log has a verdict on the trigger", func() bool { return strings.Contains(p.Log(), "schema changes") })
	if !strings.Contains(p.Log(), "listening for schema changes") {
		t.Error("pgproxy does not use the trigger")
	}
}

// TestMissingPrivileges checks that pgproxy names what its monitor role lacks, and balances reads without it.
func TestMissingPrivileges(t *testing.T) {
	t.Parallel()
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	execOn(t, c.Primary(), pgtest.AppDatabase, whereSQL)
	p := proxytest.StartWith(t, binary, c, proxytest.Options{Operator: true, Balance: "mode: statement, read_functions: [port]", Sections: "auth: {cache: 0s}\n"})
	execOn(t, c.Primary(), "postgres", "DROP SCHEMA pgproxy CASCADE; REVOKE pg_monitor FROM pgproxy")
	if err := c.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	dsn := p.DSN(pgtest.AppDatabase, pgtest.AppUser)
	if _, err := ask(t.Context(), dsn, "SELECT 1"); err == nil || !strings.Contains(err.Error(), "the monitor role cannot run the auth query") {
		t.Errorf("login: %v", err)
	}
	checked := func(want ...string) {
		t.Helper()
		out := pgproxy(t, "check", "--servers", p.Config)
		for _, text := range want {
			if strings.Count(out, text) != 1 {
				t.Errorf("check --servers does not say %q once:\n%s", text, out)
			}
		}
	}
	checked("no client can log in, because the monitor role cannot run the auth query", "the monitor role lacks pg_monitor")
	await.True(t, "status reports the auth query", func() bool {
		return strings.Contains(pgproxy(t, "status", "--socket", p.Socket), "no client can log in")
	})

	users := writeFile(t, filepath.Join(t.TempDir(), "users"), fmt.Sprintf("%q %q", pgtest.AppUser, pgtest.Password(pgtest.AppUser)))
	editConfig(t, p, "cache: 0s", fmt.Sprintf("user_file: %q", users))
	pgproxy(t, "reload", "--socket", p.Socket)
	checked("only the users in auth.user_file can log in")
	await.True(t, "status is clean", func() bool {
		return !strings.Contains(pgproxy(t, "status", "--socket", p.Socket), "no client can log in")
	})
	mustAsk(t, dsn, "INSERT INTO t VALUES (1) RETURNING n")
	await.True(t, "the standby returns the new row", func() bool {
		return mustAsk(t, dsn, "SELECT max(port()) FROM t") == fmt.Sprint(c.Standbys()[0].Port)
	})
}
