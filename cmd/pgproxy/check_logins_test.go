package main

import (
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// TestCheckLogins checks that --servers warns about exactly those stored passwords that a real server refuses, and
// about a server on which the login fails without an error message.
func TestCheckLogins(t *testing.T) {
	server := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	_, setup, _ := pgproxy(t, "setup-sql")
	if err := server.Exec(t.Context(), "postgres", setup); err != nil {
		t.Fatal(err)
	}
	for _, role := range []string{"good", "bad", "same", "other", "listed", "fixed"} {
		if err := server.Exec(t.Context(), "postgres", "CREATE ROLE "+role+" LOGIN PASSWORD 'right'"); err != nil {
			t.Fatal(err)
		}
	}
	verifier, err := server.QueryValue(t.Context(), "postgres", "SELECT rolpassword FROM pg_authid WHERE rolname = 'same'")
	if err != nil {
		t.Fatal(err)
	}
	cleartext := fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		_, _ = conn.Write(pgwire.AppendAuthentication(nil, 3, nil))
	})
	dir := writeFiles(t, map[string]string{
		"monitor": pgtest.Password(pgtest.MonitorUser), "right": "right", "wrong": "wrong",
		"users":  fmt.Sprintf("\"good\" \"right\"\n\"bad\" \"wrong\"\n\"no role\" \"wrong\"\n\"same\" %q\n\"other\" %[1]q\n", verifier),
		"pgpass": "*:*:app:listed:wrong\nelsewhere:*:*:good:wrong\n",
		"pgproxy.yaml": fmt.Sprintf(`backends: [{name: h1, address: %q}, {name: h2, address: %q}]
monitor: {user: %s, password_file: monitor}
auth: {user_file: users, password_file: pgpass}
listen: {address: "127.0.0.1:9999"}
backend_tls: {mode: disable}
pcp: {unix_socket: pcp.sock}
routes:
  - {database: app, user: u, role: fixed, password_file: right}
  - {database: "a.*", user: u, role: fixed, password_file: wrong}
  - {database: "b.*", user: u, role: fixed, password_file: wrong}
  - {database: c, dbname: absent, user: u, role: fixed, password_file: right}
  - {database: d, dbname: app, user: u, role: good}
  - {database: e, dbname: app, user: u, role: fixed}
`, server.Address(), cleartext.Address, pgtest.MonitorUser),
	})
	_, _, stderr := pgproxy(t, "check", "--servers", "--timeout", "1m", "-c", filepath.Join(dir, "pgproxy.yaml"))
	want := []string{
		`h1: auth.password_file or auth.user_file: cannot log in as "bad": password authentication failed`,
		`h1: auth.password_file or auth.user_file: cannot log in as "listed": password authentication failed`,
		`h1: auth.user_file has another SCRAM verifier than the server for 1 of the roles, so pgproxy cannot log in as them with a password: "other"`,
		`h1: routes[1]: cannot log in as "fixed": password authentication failed`,
		`h1: routes[3]: cannot log in as "fixed": database "absent" does not exist`,
		`h1: routes[5]: cannot log in as "fixed": `,
		"h2: cannot log in to " + cleartext.Address + " as the monitor role: ",
	}
	for _, text := range want {
		if !strings.Contains(stderr, "warning: "+text) {
			t.Errorf("want the warning %q in:\n%s", text, stderr)
		}
	}
	if got := strings.Count(stderr, "warning: h"); got != len(want) || !strings.Contains(stderr, "monitor.require_auth") {
		t.Errorf("got %d warnings about servers, want %d, one of them with monitor.require_auth:\n%s", got, len(want), stderr)
	}
}
