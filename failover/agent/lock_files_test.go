package agent

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestZombiePostmaster checks that the server starts at the first attempt while the killed postmaster is
// still a zombie, so that its process ID is in use.
func TestZombiePostmaster(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.stop()
	h2.killServer(t)
	zombie := exec.CommandContext(t.Context(), "true")
	if err := zombie.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = zombie.Wait() }()
	for _, file := range []string{
		filepath.Join(h2.cfg.DataDirectory, "postmaster.pid"),
		filepath.Join(h2.server.SocketDir, fmt.Sprintf(".s.PGSQL.%d.lock", h2.server.Port)),
	} {
		content, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		_, rest, _ := strings.Cut(string(content), "\n")
		if err := os.WriteFile(file, fmt.Appendf(nil, "%d\n%s", zombie.Process.Pid, rest), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	h2.run()
	h2.waitStreaming("h1")
	if n := counted(t, h2.agent.metrics.steps.WithLabelValues(ActionStartStandby.String(), "failed")); n != 0 {
		t.Errorf("%d attempts have failed", n)
	}
}
