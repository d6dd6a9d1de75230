package agent

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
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
	if n := counted(t, h2.agent.metrics.steps.WithLabelValues(plan.ActionStartStandby.String(), "failed")); n != 0 {
		t.Errorf("%d attempts have failed", n)
	}
}

// TestLocksAfterPowerFailure checks that the server starts at the first attempt with each kind of lock file that a power
// failure can leave, in the data directory and in the second socket directory.
func TestLocksAfterPowerFailure(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	second := filepath.Join(h2.server.SocketDir, "2")
	// The syntax of ALTER SYSTEM for this list differs between PostgreSQL 13 and 14.
	conf := filepath.Join(h2.cfg.DataDirectory, "postgresql.conf")
	settings, err := os.ReadFile(conf)
	settings = fmt.Appendf(settings, "unix_socket_directories = '%s, %s'\n", h2.server.SocketDir, second)
	if err := errors.Join(err, os.WriteFile(conf, settings, 0o600), os.Mkdir(second, 0o700)); err != nil {
		t.Fatal(err)
	}
	pidFile, socketLock := filepath.Join(h2.cfg.DataDirectory, "postmaster.pid"), filepath.Join(second, fmt.Sprintf(".s.PGSQL.%d.lock", h2.server.Port))
	// PostgreSQL would take its own ancestors for harmless.
	unrelated := exec.CommandContext(t.Context(), "sleep", "600")
	if err := unrelated.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unrelated.Wait() })
	for _, c := range []struct{ name, file, content string }{
		{"empty postmaster.pid", pidFile, ""},
		{"zeroed postmaster.pid", pidFile, "\x00\x00\x00\x00"},
		{"empty socket lock", socketLock, ""},
		{"socket lock with a reused process ID", socketLock, fmt.Sprintf("%d\n%s\n", unrelated.Process.Pid, h2.cfg.DataDirectory)},
	} {
		h2.stop()
		h2.killServer(t)
		if err := errors.Join(os.Remove(pidFile), os.WriteFile(c.file, []byte(c.content), 0o600)); err != nil {
			t.Fatal(err)
		}
		h2.run()
		h2.waitStreaming("h1")
		if n := counted(t, h2.agent.metrics.steps.WithLabelValues(plan.ActionStartStandby.String(), "failed")); n != 0 {
			t.Errorf("%s: %d attempts have failed, want none", c.name, n)
		}
	}
	if _, err := os.Stat(strings.TrimSuffix(socketLock, ".lock")); err != nil {
		t.Errorf("%v, want a socket in the second directory", err)
	}
}

// TestFailedStartShowsPgCtl checks the report of a start that has failed before the server could log anything.
func TestFailedStartShowsPgCtl(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.stop()
	h2.killServer(t)
	wrappers := filepath.Join(h2.dir, "bin")
	if err := os.Mkdir(wrappers, 0o700); err != nil {
		t.Fatal(err)
	}
	for _, program := range []string{"postgres", "pg_controldata"} {
		if err := os.Symlink(filepath.Join(h2.cfg.BinDirectory, program), filepath.Join(wrappers, program)); err != nil {
			t.Fatal(err)
		}
	}
	script := fmt.Sprintf("#!/bin/sh\nexec %s/pg_ctl --no-such-option\n", h2.cfg.BinDirectory)
	if err := os.WriteFile(filepath.Join(wrappers, "pg_ctl"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	h2.cfg.BinDirectory = wrappers
	h2.run()
	h2.wait("pg_ctl's message", func(l *cluster.Local) bool { return strings.Contains(l.Trouble, "no-such-option") })
}
