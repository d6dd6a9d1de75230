package local

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// TestDebianStartup checks that a Debian cluster that was never seen running gets the environment and options
// that pg_ctlcluster would use.
func TestDebianStartup(t *testing.T) {
	dir := t.TempDir()
	for name, content := range map[string]string{
		"postgresql.conf":       "LC_Messages = 'de_DE.UTF-8'\t# locale\n#hba_file = 'no'\ninclude_dir = 'conf.d'\nident_file = 'old'\n",
		"conf.d/a.conf":         "ident_file '/etc/my ident'\ninclude_if_exists 'none'\n",
		"conf.d/.hidden.conf":   "hba_file = 'hidden'\n",
		"environment":           "# variables\nAWS_KEY = 'it''s \\'mine\\''\nPGBACKREST_STANZA = main\n",
		"pg_ctl.conf":           "pg_ctl_options = '-t 300 -c'\n",
		"conf.d/not a conf.txt": "hba_file = 'text'\n",
	} {
		if err := os.MkdirAll(filepath.Join(dir, filepath.Dir(name)), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	config := filepath.Join(dir, "postgresql.conf")
	if !isDebianCluster(config) {
		t.Fatal("not taken for a cluster of Debian")
	}
	s, err := debianStartup(config, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"AWS_KEY=it's 'mine'", "LANG=de_DE.UTF-8", "PGBACKREST_STANZA=main", "PG_OOM_ADJUST_FILE=/proc/self/oom_score_adj"}; !slices.Equal(s.Environment, want) {
		t.Errorf("environment %q, want %q", s.Environment, want)
	}
	if want := []string{"-c", "hba_file=" + dir + "/pg_hba.conf"}; !slices.Equal(s.Options, want) {
		t.Errorf("options %q, want %q", s.Options, want)
	}
	if want := []string{"-t", "300", "-c"}; !slices.Equal(s.Control, want) {
		t.Errorf("options of pg_ctl %q, want %q", s.Control, want)
	}
}

// TestDebianLogFile checks that a server that the agent starts uses the Debian cluster's log file, if that is
// writable.
func TestDebianLogFile(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "15", "main")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "environment"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	config := filepath.Join(dir, "postgresql.conf")
	if got, want := debianLogFile(config), "/var/log/postgresql/postgresql-15-main.log"; got != want {
		t.Errorf("log %s, want %s", got, want)
	}
	s := idleServer(Config{Paths: pgupgrade.Paths{Config: config}, StateDir: "/data/agent"})
	for target, want := range map[string]string{
		"../../its.log":  filepath.Join(dir, "../../its.log"),
		"none/there.log": "/data/agent/postgresql.log",
	} {
		link := filepath.Join(dir, "log")
		if err := os.Symlink(target, link); err != nil {
			t.Fatal(err)
		}
		if got := s.logFile(); got != want {
			t.Errorf("log %s, want %s", got, want)
		}
		if err := os.Remove(link); err != nil {
			t.Fatal(err)
		}
	}
}

func TestHostOptions(t *testing.T) {
	known := &Startup{Options: strings.Fields("-c work_mem=7MB -B 100")}
	for _, c := range []struct {
		known      *Startup
		byService  bool
		seen, want string
	}{
		{nil, false, "-c autovacuum=off", "-c autovacuum=off"},
		{known, true, "-c autovacuum=off", "-c autovacuum=off"},
		{known, false, "-c autovacuum=off -B 100 -F --default-transaction-read-only=on -c work_mem=7MB", "-B 100 -c work_mem=7MB"},
		{known, false, "-c work_mem=1GB -N 5", ""},
		{known, false, "-p 5433 -c listen_addresses=* --unix-socket-directories=/tmp -cssl=on", "-p 5433 -c listen_addresses=* --unix-socket-directories=/tmp -cssl=on"},
	} {
		if got := strings.Join(hostOptions(c.known, strings.Fields(c.seen), c.byService), " "); got != c.want {
			t.Errorf("of %q (known %v, by a service %t) the host's are %q, want %q", c.seen, c.known, c.byService, got, c.want)
		}
	}
}

func TestOOMReset(t *testing.T) {
	t.Setenv("PG_OOM_ADJUST_FILE", "/score")
	if got, want := withOOMReset([]string{"A=b"}), []string{"PG_OOM_ADJUST_FILE=/score", "A=b"}; !slices.Equal(got, want) {
		t.Errorf("withOOMReset = %q, want %q", got, want)
	}
}
