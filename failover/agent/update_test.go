package agent

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/volumes"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

func TestCheckUpdate(t *testing.T) {
	h1 := newWorld(t, pgtest.Options{}).hosts["h1"]
	h1.waitLayoutSaved()
	postgres := "exec " + filepath.Join(h1.cfg.BinDirectory, "postgres") + ` "$@"`
	for _, c := range []struct{ program, want string }{
		{postgres, ""},
		{"echo libnew.so is missing >&2; exit 127", "libnew.so is missing"},
		{"echo 'postgres (PostgreSQL) 99.1'", "but the data needs version"},
		{postgres + " -c shared_buffers=many", "shared_buffers"},
		{postgres + " -c shared_preload_libraries=gone", `could not access file "gone"`},
	} {
		h1.replaceProgram(t, "postgres", c.program+"\n")
		h1.agent.server.UsePaths(h1.cfg.Paths(), h1.cfg.LogFile)
		if err := h1.agent.checkUpdate(t.Context()); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("with the program %q, checkUpdate = %v, want %q", c.program, err, c.want)
		}
	}
}

// TestUpdateNeedsStartFiles checks that a running server is not stopped while it lacks something that only a start needs.
func TestUpdateNeedsStartFiles(t *testing.T) {
	w := newWorld(t, pgtest.Options{})
	h1 := w.hosts["h1"]
	h1.wait("the server runs", func(l *cluster.Local) bool { return l.Server == cluster.ServerPrimary })
	refuses := func(want string) {
		t.Helper()
		if err := h1.agent.checkUpdate(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("checkUpdate = %v, want an error with %q", err, want)
		}
	}
	w.exec("h1", "ALTER SYSTEM SET ssl_cert_file = 'moved.crt'")
	w.exec("h1", "ALTER SYSTEM SET ssl = on")
	refuses("moved.crt")
	h1.stop()
	if err := os.WriteFile(h1.agent.server.StateFile(volumes.RecordFile), []byte(h1.agent.server.DataDir()+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	refuses("is not mounted")
}

// TestUpdateAfterAStop begins with a server that has stopped while a package manager was running.
func TestUpdateAfterAStop(t *testing.T) {
	a := newWorld(t, pgtest.Options{}).hosts["h1"].agent
	installed := a.binaryStamp()
	for stampAtStop, want := range map[string]bool{"replaced by that run": true, installed: false} {
		// A package manager on this machine changes the result while it runs.
		await.Until(t, "Updated is right for the program "+stampAtStop, func(context.Context) error {
			l := &loop{a: a, binaryStamp: stampAtStop}
			l.view.Stopped, l.view.DownSince = plan.StoppedByOperator, time.Now()
			for _, stamp := range []string{installed, "a later update"} {
				l.trackChanges(inspection{Server: plan.Server{State: cluster.ServerStopped, Clean: true}, binaryStamp: stamp})
			}
			return await.Equal(l.view.Updated, want)
		})
	}
}
