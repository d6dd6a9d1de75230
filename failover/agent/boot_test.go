package agent

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/volumes"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestStartAfterBoot checks that the agent waits for an absent volume, and then creates a missing socket directory.
func TestStartAfterBoot(t *testing.T) {
	w := newWorld(t, pgtest.Options{})
	h1 := w.hosts["h1"]
	h1.waitLayoutSaved()
	record, dir, sockets := h1.agent.server.StateFile(volumes.RecordFile), h1.agent.server.DataDir(), filepath.Join(h1.server.SocketDir, "a/b")
	h1.stop()
	h1.killServer(t)
	setting := fmt.Appendf(nil, "unix_socket_directories = '%s, %s'\n", h1.server.SocketDir, sockets)
	if err := errors.Join(os.WriteFile(record, []byte(dir+"\n"), 0o600), os.WriteFile(filepath.Join(dir, "postgresql.auto.conf"), setting, 0o600)); err != nil {
		t.Fatal(err)
	}
	h1.run()
	h1.wait("reports the volume", func(l *cluster.Local) bool {
		return l.Server == cluster.ServerMissing && strings.Contains(l.Trouble, dir+" is not mounted")
	})
	if err := os.Remove(record); err != nil {
		t.Fatal(err)
	}
	h1.wait("started", func(l *cluster.Local) bool { return l.Server == cluster.ServerPrimary })
	if info, err := os.Stat(sockets); err != nil || info.Mode().Perm() != 0o775 {
		t.Errorf("Stat(%s) = %v, %v, want the mode 775", sockets, info, err)
	}
}
