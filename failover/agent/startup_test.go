package agent

import (
	"fmt"
	"os"
	"slices"
	"strings"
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
	return strings.Split(string(content), "\x00")
}
