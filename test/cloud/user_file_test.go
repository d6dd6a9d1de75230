package cloud

import (
	"context"
	"crypto/md5"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// binary is the path of the pgproxy under test.
var binary string

func TestMain(m *testing.M) { os.Exit(proxytest.Main(m, &binary)) }

func writeFile(t *testing.T, path, content string) string {
	t.Helper()
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func editConfig(t *testing.T, p *proxytest.Proxy, old, next string) {
	t.Helper()
	config, err := os.ReadFile(p.Config)
	if err != nil {
		t.Fatal(err)
	}
	writeFile(t, p.Config, strings.Replace(string(config), old, next, 1))
}

func execOn(t *testing.T, s *pgtest.Server, database, sql string) {
	t.Helper()
	if err := s.Exec(t.Context(), database, sql); err != nil {
		t.Fatal(err)
	}
}

// ask logs in, runs a query with the simple protocol, and returns the first value of the result.
func ask(ctx context.Context, dsn, sql string) (value string, err error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return "", err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	results, err := conn.PgConn().Exec(ctx, sql).ReadAll()
	if err != nil {
		return "", err
	}
	return string(results[0].Rows[0][0]), nil
}

func mustAsk(t *testing.T, dsn, sql string) string {
	t.Helper()
	value, err := ask(t.Context(), dsn, sql)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return value
}

// fileLogin is one combination of the client's method, the form of the password in the user file, and the form
// of the password on the server.
type fileLogin struct{ method, entry, stored string }

func (l fileLogin) user() string { return l.method[:3] + "_" + l.entry + "_" + l.stored[:3] }

// works reports whether the protocols allow the login. PgBouncer has the same limits.
func (l fileLogin) works() bool {
	switch l.entry {
	case "hash":
		return l.method == "password" || l.method != "scram-sha-256" && l.stored == "md5"
	case "verifier":
		return l.method == "password" || l.method != "trust" && l.stored != "md5"
	}
	return l.entry == "plain"
}

func TestUserFile(t *testing.T) {
	t.Parallel()
	c := pgtest.StartCluster(t, pgtest.Options{HBA: "local all postgres trust\nhost all all 127.0.0.1/32 md5\n"})
	server := c.Primary()
	super := server.DSN("postgres", pgtest.Superuser)
	execOn(t, server, "postgres", "CREATE ROLE template PASSWORD 'secret'; CREATE ROLE unlisted LOGIN PASSWORD 'secret';"+
		"CREATE ROLE locked PASSWORD 'secret'; CREATE ROLE salted LOGIN PASSWORD 'secret'")
	verifier := mustAsk(t, super, "SELECT rolpassword FROM pg_authid WHERE rolname = 'template'")

	var logins []fileLogin
	var roles, hba, users strings.Builder
	fmt.Fprintf(&users, "%q %q\n\"ghost\" \"secret\"\n\"locked\" \"secret\"\n\"salted\" %q\n", pgtest.AppUser, pgtest.Password(pgtest.AppUser), verifier)
	for _, method := range []string{"scram-sha-256", "md5", "password", "trust"} {
		for _, entry := range []string{"plain", "hash", "verifier", "empty"} {
			for _, stored := range []string{"scram-sha-256", "md5"} {
				l := fileLogin{method, entry, stored}
				hash := fmt.Sprintf("md5%x", md5.Sum([]byte("secret"+l.user())))
				forms := map[string]string{"plain": "secret", "hash": hash, "md5": hash, "verifier": verifier, "scram-sha-256": verifier}
				fmt.Fprintf(&roles, "CREATE ROLE %s LOGIN PASSWORD '%s';", l.user(), forms[stored])
				fmt.Fprintf(&users, "%q %q\n", l.user(), forms[entry])
				fmt.Fprintf(&hba, "host all %s all %s\n", l.user(), method)
				logins = append(logins, l)
			}
		}
	}
	execOn(t, server, "postgres", roles.String())
	file := writeFile(t, filepath.Join(t.TempDir(), "userlist.txt"), users.String())
	rules := writeFile(t, filepath.Join(t.TempDir(), "hba.conf"), hba.String()+"host all all all scram-sha-256\n")
	p := proxytest.StartWith(t, binary, c, proxytest.Options{Operator: true, Sections: fmt.Sprintf(
		"auth: {user_file: %q, user_file_only: false, hba_file: %q, stats_users: [ghost]}\npool: {mode: transaction}\n", file, rules)})
	as := func(user, password string) string { return p.DSN(pgtest.AppDatabase, user) + " password=" + password }
	refused := func(dsn, want string) {
		t.Helper()
		if _, err := ask(t.Context(), dsn, "SELECT 1"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %q", dsn, err, want)
		}
	}
	reload := func() (string, error) {
		out, err := exec.CommandContext(t.Context(), binary, "reload", "--socket", p.Socket).CombinedOutput()
		return string(out), err
	}

	mustAsk(t, as("unlisted", "secret"), "SELECT 1") // by the auth query
	execOn(t, server, "postgres", "DROP SCHEMA pgproxy CASCADE")
	for _, l := range logins {
		if got, err := ask(t.Context(), as(l.user(), "secret"), "SELECT current_user"); (got == l.user()) != l.works() {
			t.Errorf("%+v: got %q, %v", l, got, err)
		}
		if l.method != "trust" {
			refused(as(l.user(), "wrong"), "28P01")
		}
	}
	refused(as("ghost", "secret"), `role "ghost" does not exist`)
	refused(as("locked", "secret"), "not permitted to log in")
	refused(as("salted", "secret"), "28P01")
	mustAsk(t, as("ghost", "secret")+" dbname=pgbouncer", "SHOW VERSION")

	// A session that began with the old password opens new server connections with the new one.
	user := fileLogin{"scram-sha-256", "plain", "scram-sha-256"}.user()
	early, err := pgx.Connect(t.Context(), as(user, "secret"))
	if err != nil {
		t.Fatal(err)
	}
	defer early.Close(context.Background())
	execOn(t, server, "postgres", "ALTER ROLE "+user+" PASSWORD 'changed'")
	writeFile(t, file, users.String()+fmt.Sprintf("%q \"changed\n", user))
	if out, err := reload(); err == nil || !strings.Contains(out, "userlist.txt:37: ") || strings.Contains(out, "\"changed") {
		t.Errorf("reload with a malformed line: %v: %s", err, out)
	}
	writeFile(t, file, users.String()+fmt.Sprintf("%q \"changed\"\n", user))
	editConfig(t, p, "user_file_only: false", "user_file_only: true")
	if out, err := reload(); err != nil {
		t.Fatalf("reload: %v: %s", err, out)
	}
	terminate(t, server, user)
	if _, err := early.Exec(t.Context(), "SELECT 1"); err != nil {
		t.Errorf("session from before the reload: %v", err)
	}
	refused(as(user, "secret"), "28P01")
	mustAsk(t, as(user, "changed"), "SELECT 1")
	refused(as("unlisted", "secret"), "28P01")
}

// terminate ends all connections of a role, and waits until their processes have exited.
func terminate(t *testing.T, s *pgtest.Server, role string) {
	t.Helper()
	execOn(t, s, "postgres", fmt.Sprintf(`DO $$ BEGIN
WHILE (SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = '%s') > 0 LOOP
  PERFORM pg_sleep(0.01), pg_stat_clear_snapshot();
END LOOP; END $$`, role))
}
