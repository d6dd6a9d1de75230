package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// oldFiles writes a pgpool.conf for two hosts.
func oldFiles(t *testing.T) (dir, config string) {
	t.Helper()
	dir = t.TempDir()
	config = filepath.Join(dir, "pgpool.conf")
	text := `listen_addresses = '*'
backend_hostname0 = 'localhost'
backend_hostname1 = '127.0.0.2'
use_watchdog = on
hostname0 = 'localhost'
hostname1 = '127.0.0.2'
memory_cache_enabled = on
`
	if err := os.WriteFile(config, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return dir, config
}

// TestImportIsAccepted checks that pgproxy check accepts the unmodified output of import, including its
// secrets.
func TestImportIsAccepted(t *testing.T) {
	dir, config := oldFiles(t)
	out := filepath.Join(dir, "new")
	status, stdout, stderr := pgproxy(t, "import", "--output", out, config)
	if status != exitOK {
		t.Fatal(stderr)
	}
	for _, want := range []string{"memory_cache_enabled = on: pgproxy has no query cache", "node0/*", "node1/*", "roles.sql"} {
		if !strings.Contains(stdout, want) {
			t.Errorf("%q is missing in\n%s", want, stdout)
		}
	}
	for _, host := range []string{"node0", "node1"} {
		if status, _, stderr := pgproxy(t, "check", "-c", filepath.Join(out, host, "pgproxy.yaml")); status != exitOK {
			t.Errorf("%s: %s", host, stderr)
		}
	}
	if info, err := os.Stat(filepath.Join(out, "roles.sql")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info, err)
	}
}

// TestImportCausesNoWarning checks that pgproxy check warns only about a gap that the input has too.
func TestImportCausesNoWarning(t *testing.T) {
	const (
		server  = "backend_hostname0 = '10.0.0.1'\n"
		bouncer = "[pgbouncer]\nlisten_addr = *\nauth_file = userlist.txt\nadmin_users = bob\n"
		forced  = "[databases]\napp = host=10.0.0.1 user=owner password=secret\n"
		second  = "other = host=10.0.0.2 user=owner"
		lack    = "method trust provides no password"
	)
	for _, tt := range []struct{ config, users, want string }{
		{server + "pcp_listen_addresses = '*'", "", ""},
		{server + "pcp_port = 9000", "", ""},
		{forced + bouncer + "auth_type = any", "", ""},
		{forced + second + " password=secret\n" + bouncer + "auth_type = trust", `"bob" ""`, ""},
		{forced + second + "\n" + bouncer + "auth_type = hba\nauth_hba_file = hba.conf", `"bob" ""` + "\n" + `"owner" "secret"`, ""},
		{"[databases]\n* = host=10.0.0.1\n[users]\nbob = pool_size=3\n" + bouncer, `"bob" "secret"`, ""},
		{"[databases]\napp = host=10.0.0.1\nopen = host=10.0.0.1 auth_user=bob\n[users]\nbob = pool_size=3\n" + bouncer, `"bob" "secret"`, ""},
		{forced + second + "\n" + bouncer + "auth_type = trust", `"bob" ""`, lack},
		{forced + "own = host=10.0.0.1\n" + bouncer + "auth_type = trust", `"bob" ""`, lack},
	} {
		dir := t.TempDir()
		for name, text := range map[string]string{"old.conf": tt.config, "userlist.txt": tt.users, "hba.conf": "host all bob all trust"} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		out := filepath.Join(dir, "new")
		if status, _, stderr := pgproxy(t, "import", "-o", out, filepath.Join(dir, "old.conf")); status != exitOK {
			t.Fatal(stderr)
		}
		// Without a socket, check does not ask a pgproxy that may run on this host.
		config := filepath.Join(out, "pgproxy.yaml")
		text, err := os.ReadFile(config)
		if err != nil {
			t.Fatal(err)
		}
		before, after, _ := strings.Cut(string(text), "\npcp:\n")
		if err := os.WriteFile(config, []byte(before+"\npcp:\n  unix_socket: \"\"\n"+after), 0o600); err != nil {
			t.Fatal(err)
		}
		status, _, stderr := pgproxy(t, "check", config)
		if status != exitOK || !strings.Contains(stderr, tt.want) || tt.want == "" && stderr != "" {
			t.Errorf("after the import of\n%s\ncheck has the status %d and the warnings %q, want 0 and %q", tt.config, status, stderr, tt.want)
		}
	}
}

// TestImportKeepsFiles checks that a second import overwrites files only with --force, and never changes a
// secret.
func TestImportKeepsFiles(t *testing.T) {
	dir, config := oldFiles(t)
	out := filepath.Join(dir, "new")
	if status, _, stderr := pgproxy(t, "import", "-o", out, config); status != exitOK {
		t.Fatal(stderr)
	}
	contents := func(name string) string {
		data, err := os.ReadFile(filepath.Join(out, "node1", name))
		if err != nil {
			t.Fatal(err)
		}
		return string(data)
	}
	secret, password := contents("secret"), contents("monitor.password")
	edited := filepath.Join(out, "node1", "pgproxy.yaml")
	if err := os.WriteFile(edited, []byte("mine"), 0o644); err != nil {
		t.Fatal(err)
	}
	if status, _, stderr := pgproxy(t, "import", "-o", out, config); status != exitFailure || !strings.Contains(stderr, "already exists") || contents("pgproxy.yaml") != "mine" {
		t.Errorf("status %d: %s", status, stderr)
	}
	if status, _, stderr := pgproxy(t, "import", "-o", out, "--force", config); status != exitOK || contents("pgproxy.yaml") == "mine" {
		t.Errorf("status %d: %s", status, stderr)
	}
	if contents("secret") != secret || contents("monitor.password") != password {
		t.Error("a secret was replaced")
	}
}

func TestImportFiles(t *testing.T) {
	dir, config := oldFiles(t)
	elsewhere := filepath.Join(t.TempDir(), "pgpool_node_id")
	if err := os.WriteFile(elsewhere, []byte("1"), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		args   []string
		status int
		want   string
	}{
		{nil, exitUsage, "no input file given"},
		{[]string{elsewhere}, exitUsage, "no input file given"},
		{[]string{config, filepath.Join(dir, "pgbouncer.ini")}, exitUsage, "import one at a time"},
		{[]string{filepath.Join(dir, "none.conf")}, exitFailure, "no such file"},
		{[]string{config, filepath.Join(dir, "users.txt"), "-o", t.TempDir()}, exitOK, "imported"},
		{[]string{elsewhere, config}, exitOK, "copy to /etc/pgproxy on node1, which is this host"},
	} {
		status, stdout, stderr := pgproxy(t, append([]string{"import", "-o", filepath.Join(dir, "new")}, c.args...)...)
		if status != c.status || !strings.Contains(stdout+stderr, c.want) {
			t.Errorf("%v: status %d, %s%s", c.args, status, stdout, stderr)
		}
	}
}
