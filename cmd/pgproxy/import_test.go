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
