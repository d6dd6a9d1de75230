package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestStartedAsByItsHost checks that the agent restarts a server with the environment and options that it had
// before.
func TestStartedAsByItsHost(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{}, "none")
	h1 := w.hosts["h1"]
	if err := h1.server.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	cmd := h1.server.Command(t.Context(), "pg_ctl", "start", "-w", "-D", h1.cfg.DataDirectory, "-l", h1.server.LogFile, "-o", "-c work_mem=7MB -c 'cluster_name=it has blanks'")
	cmd.Env = append(cmd.Env, "ARCHIVE_KEY=a b='c'", "PGPASSFILE=/its/own", "PGPASSWORD=beats the password file")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	h1.run()
	h1.waitLayoutSaved()
	// The second round restarts a server that the agent itself has started.
	for range 2 {
		before := postmasterOf(t, h1.cfg.DataDirectory)
		h1.killServer(t)
		h1.wait("started again", func(l *cluster.Local) bool {
			now := postmasterOf(t, h1.cfg.DataDirectory)
			return l.Server == cluster.ServerPrimary && l.Task == "" && now != 0 && now != before
		})
		if got := w.value("h1", "SELECT current_setting('work_mem') || current_setting('cluster_name')"); got != "7MBit has blanks" {
			t.Errorf("its options: %s", got)
		}
		env := h1.environment(t)
		if !slices.Contains(env, "ARCHIVE_KEY=a b='c'") || !slices.Contains(env, "PGPASSFILE=/its/own") || slices.Contains(env, "PGPASSWORD=beats the password file") {
			t.Errorf("its environment: %q", env)
		}
	}
}

// environment returns the environment of the running server.
func (h *host) environment(t *testing.T) []string {
	t.Helper()
	content, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", postmasterOf(t, h.cfg.DataDirectory)))
	if err != nil {
		t.Fatal(err)
	}
	return splitNull(content)
}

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
	a := assemble(Config{ConfigFile: config}, Deps{}, "/data/agent")
	for target, want := range map[string]string{
		"../../its.log":  filepath.Join(dir, "../../its.log"),
		"none/there.log": "/data/agent/postgresql.log",
	} {
		link := filepath.Join(dir, "log")
		if err := os.Symlink(target, link); err != nil {
			t.Fatal(err)
		}
		if got := a.logFile(); got != want {
			t.Errorf("log %s, want %s", got, want)
		}
		if err := os.Remove(link); err != nil {
			t.Fatal(err)
		}
	}
}
