package agent

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/exhaustion/exhaustiontest"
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

// TestSilentServer checks that a lock file is removed only if certainly no server is listening. A server in
// another container may hang, or the agent may have no file descriptor left to connect.
func TestSilentServer(t *testing.T) {
	dir := t.TempDir()
	a := assemble(Config{Connect: "port=5432 user=postgres host=" + dir, Timeout: 100 * time.Millisecond}, Deps{}, "")
	if err := a.checkNoListener(t.Context()); err != nil {
		t.Errorf("nobody has ever listened: %v", err)
	}
	silent, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, ".s.PGSQL.5432")})
	if err != nil {
		t.Fatal(err)
	}
	silent.SetUnlinkOnClose(false)
	if err := a.checkNoListener(t.Context()); err == nil {
		t.Error("a server that hangs is taken for none")
	}
	if err := exhaustiontest.WithoutDescriptors(t, func() error { return a.checkNoListener(t.Context()) }); !errors.Is(err, syscall.EMFILE) {
		t.Errorf("without a file descriptor: %v", err)
	}
	if err := silent.Close(); err != nil {
		t.Fatal(err)
	}
	if err := a.checkNoListener(t.Context()); err != nil {
		t.Errorf("nobody listens any more: %v", err)
	}
}
