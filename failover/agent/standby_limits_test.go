package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// raisePrimaryLimits restarts the primary h1 with higher limits than its standbys have, and then creates the
// table "later".
func (w *world) raisePrimaryLimits() {
	w.t.Helper()
	h1 := w.hosts["h1"]
	// Stop the agent, which would otherwise restart the server itself.
	h1.stop()
	w.exec("h1", "ALTER SYSTEM SET max_connections = 150")
	w.exec("h1", "ALTER SYSTEM SET max_locks_per_transaction = 70")
	if err := h1.server.Restart(w.t.Context(), pgtest.StopFast); err != nil {
		w.t.Fatal(err)
	}
	w.exec("h1", "CREATE TABLE later ()")
}

const hasLater = "SELECT to_regclass('later') IS NOT NULL"

// restarts returns how often the agent restarts a standby after the primary's limits were raised. Before
// PostgreSQL 14, the standby shuts down by itself instead.
func restarts(t *testing.T) int {
	if binaries(t).Major < 14 {
		return 0
	}
	return 1
}

// TestPrimaryGetsMore checks that standbys are restarted with the primary's raised limits and resume replay.
// A standby that an operator has paused is left alone until its replay reaches the change.
func TestPrimaryGetsMore(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 2, Settings: map[string]string{"max_locks_per_transaction": "64"}}) // The default of 19 is 128.
	h2, h3 := w.hosts["h2"], w.hosts["h3"]
	h2.waitStreaming("h1")
	h3.waitStreaming("h1")
	h3.waitLayoutSaved()
	w.exec("h3", "SELECT pg_wal_replay_pause()")
	before := postmasterOf(t, h3.cfg.DataDirectory)
	w.raisePrimaryLimits()
	h2.waitTrue(hasLater)
	h2.waitStreaming("h1")
	if got := w.value("h2", "SELECT concat_ws(' ', current_setting('max_connections'), current_setting('max_locks_per_transaction'))"); got != "150 70" {
		t.Errorf("it has %s", got)
	}
	if n := h2.stepsOf(t, plan.ActionRestartStandby); n != restarts(t) {
		t.Errorf("%d restarts", n)
	}
	h3.waitTrue("SELECT pg_is_wal_replay_paused() AND pg_last_wal_receive_lsn() > pg_last_wal_replay_lsn()")
	if l := h3.agent.Inspect(t.Context()); l.Task != "" || postmasterOf(t, h3.cfg.DataDirectory) != before {
		t.Error("it was restarted although an operator has paused its replay")
	}

	// The server cannot start again until its configuration is corrected.
	conf := filepath.Join(h3.cfg.DataDirectory, "postgresql.conf")
	good, err := os.ReadFile(conf)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(conf, append(good, "unix_socket_directories = '/nowhere'\n"...), 0o600); err != nil {
		t.Fatal(err)
	}
	w.exec("h3", "SELECT pg_wal_replay_resume()")
	h3.wait("said", func(l *cluster.Local) bool {
		return l.Server == cluster.ServerStopped && strings.Contains(l.Trouble, "/nowhere") &&
			strings.Contains(l.Trouble, "max_connections is 100, but 150 on the primary, max_locks_per_transaction is 64, but 70 on the primary")
	})
	if err := os.WriteFile(conf, good, 0o600); err != nil {
		t.Fatal(err)
	}
	h3.waitTrue(hasLater)
	h3.waitStreaming("h1")
	if n := h3.stepsOf(t, plan.ActionRestartStandby); n != restarts(t) {
		t.Errorf("%d restarts", n)
	}
}

// TestPromotedWithLess checks that a standby whose replay is paused by too low a limit is promoted with all
// WAL that it has received. From PostgreSQL 14 on, the standby keeps running until then, and the agent must
// not stop it if it could not restart it.
func TestPromotedWithLess(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.stop()
	before := postmasterOf(t, h2.cfg.DataDirectory)
	w.raisePrimaryLimits()
	if restarts(t) == 0 { // the standby has shut down, and its agent restarts it
		h2.run()
		h2.waitTrue(hasLater)
		h2.stop()
	} else {
		h2.waitTrue("SELECT pg_is_wal_replay_paused()")
		h2.cfg.StartCommand, h2.cfg.StopCommand = "exit 1", "exit 1"
		h2.run()
		h2.wait("said", func(l *cluster.Local) bool {
			return l.Server == cluster.ServerStandby && strings.Contains(l.Trouble, "cannot override them with agent.start_command: max_connections is 100, but 150 on the primary")
		})
		h2.stop()
		if now := postmasterOf(t, h2.cfg.DataDirectory); now != before {
			t.Error("it was stopped")
		}
	}
	h2.waitTrue("SELECT pg_last_wal_receive_lsn() >= '" + w.value("h1", "SELECT pg_current_wal_flush_lsn()") + "'")
	if err := h1.server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	h2.cfg.StartCommand, h2.cfg.StopCommand = "", ""
	h2.run()
	w.failover("h2")
	if got := w.value("h2", hasLater); got != "t" {
		t.Error("what it had received is lost")
	}
}
