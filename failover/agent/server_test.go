package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/fakeproc"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestFaultsIn checks that fatalMessages returns the reason for a failed start, and not the errors that
// clients got during startup.
func TestFaultsIn(t *testing.T) {
	const log = `2026-12-21 02:00:00.100 UTC [7] LOG:  starting PostgreSQL 15.18
2026-12-21 02:00:00.200 UTC [9] FATAL:  the database system is starting up
2026-12-21 02:00:00.300 UTC [8] FATAL:  recovery aborted because of insufficient parameter settings
2026-12-21 02:00:00.300 UTC [8] DETAIL:  max_connections = 100 is a lower setting than on the primary server, where its value was 300.
2026-12-21 02:00:00.300 UTC [8] HINT:  You can restart the server after making the necessary configuration changes.
2026-12-21 02:00:00.400 UTC [10] FATAL:  das Datenbanksystem startet
2026-12-21 02:00:00.400 UTC [10] DETAIL:  of that
2026-12-21 02:00:00.500 UTC [7] LOG:  startup process (PID 8) exited with exit code 1
`
	want := []string{"FATAL:  recovery aborted because of insufficient parameter settings DETAIL:  max_connections = 100 is a lower setting than on the primary server, where its value was 300."}
	if got := fatalMessages(log, []string{"the database system is ", "das Datenbanksystem startet"}); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestStopOrphans checks that a process that outlives its killed postmaster is killed too. Otherwise a
// rebuild would wait for it forever.
func TestStopOrphans(t *testing.T) {
	a := idleAgent(t)
	if err := os.Mkdir(a.cfg.DataDirectory, 0o700); err != nil {
		t.Fatal(err)
	}
	fakeproc.Start(t, fmt.Sprintf("cd %s; exec %s -c 'echo here; read x'", a.dataDir(), fakeproc.Postgres(t)), nil)
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := a.stopHard(ctx); err != nil {
		t.Error(err)
	}
}

// TestStopCommandThatWaits checks that a server on a DRBD disk is stopped even if the stop command blocks, as
// systemctl does during a host shutdown.
func TestStopCommandThatWaits(t *testing.T) {
	w := newWorld(t, pgtest.Options{}, "none")
	a := idleAgent(t)
	a.cfg.DataDirectory, a.cfg.StopCommand, a.deps.Disk = w.hosts["h1"].cfg.DataDirectory, "sleep 600", func() bool { return true }
	if err := os.MkdirAll(a.files.dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := a.stopFast(t.Context(), waitTimeout); err != nil {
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
	a := idleAgent(t)
	a.cfg = h.cfg
	if err := os.MkdirAll(a.files.dir, 0o700); err != nil {
		t.Fatal(err)
	}
	start := func(ctx context.Context) (launched, running bool) {
		if err := a.startOnce(ctx, a.dataDir()); !errors.Is(err, context.Canceled) {
			t.Errorf("the start returned %v, want %v", err, context.Canceled)
		}
		pid, err := datadir.Postmaster(a.dataDir())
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
		w.poll(func(context.Context) bool { return disk.Exists(begun) })
	}()
	if launched, running := start(ctx); !launched || !running {
		t.Errorf("canceled during pg_ctl: pg_ctl ran = %v, the server runs = %v, want both", launched, running)
	}
}
