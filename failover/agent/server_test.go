package agent

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestStopCommandThatWaits checks that a server on a DRBD disk is stopped even if the stop command blocks, as
// systemctl does during a host shutdown.
func TestStopCommandThatWaits(t *testing.T) {
	w := newWorld(t, pgtest.Options{}, "none")
	cfg := Config{DataDirectory: w.hosts["h1"].cfg.DataDirectory, StopCommand: "sleep 600", StopTimeout: waitTimeout}
	a := assemble(cfg, Deps{Disk: func() bool { return true }}, t.TempDir())
	if err := a.server.StopFast(t.Context(), waitTimeout); err != nil {
		t.Error(err)
	}
}

// TestCanceledStart checks that no server appears after a canceled start has returned. The next step would
// take the server for stopped, and might rewind or remove its files.
func TestCanceledStart(t *testing.T) {
	w := newWorld(t, pgtest.Options{}, "none")
	h := w.hosts["h1"]
	if err := h.server.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	begun := filepath.Join(t.TempDir(), "begun")
	h.replaceProgram(t, "pg_ctl", ": >"+begun+"\nsleep 0.3\nexec "+filepath.Join(h.cfg.BinDirectory, "pg_ctl")+` "$@"`+"\n")
	a := assemble(h.cfg, Deps{}, t.TempDir())
	start := func(ctx context.Context) (launched, running bool) {
		if err := a.server.Start(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("the start returned %v, want %v", err, context.Canceled)
		}
		pid, err := datadir.Postmaster(a.server.DataDir())
		if err != nil {
			t.Fatal(err)
		}
		return os.Remove(begun) == nil, pid != 0
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if launched, running := start(ctx); launched || running {
		t.Fatalf("canceled beforehand: pg_ctl ran = %v, the server runs = %v, want neither", launched, running)
	}

	ctx, cancel = context.WithCancel(t.Context())
	go func() {
		defer cancel()
		// If pg_ctl never runs, the start below reports that.
		_ = await.Poll(t.Context(), "pg_ctl runs", func(context.Context) error { _, err := os.Stat(begun); return err })
	}()
	if launched, running := start(ctx); !launched || !running {
		t.Errorf("canceled during pg_ctl: pg_ctl ran = %v, the server runs = %v, want both", launched, running)
	}
}
