package agent

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestOldPrimaryAway checks that a failed primary rejoins automatically even if it was down so long that the
// new primary has removed the WAL that it needs. That must also work if there is an archive that lacks the
// WAL.
func TestOldPrimaryAway(t *testing.T) {
	pgtest.Long(t)
	t.Run("no archive", func(t *testing.T) { oldPrimaryAway(t, "") })
	t.Run("archive", func(t *testing.T) { oldPrimaryAway(t, "false") })
}

func oldPrimaryAway(t *testing.T, restoreCommand string) {
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{
		"min_wal_size": "32", "max_wal_size": "32", "restore_command": restoreCommand,
	}})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	h1.waitLayoutSaved()
	h1.killServer(t)
	h1.wait("stopped", func(l *cluster.Local) bool { return l.Server == cluster.ServerStopped })
	h1.stop()
	w.failover("h2")
	for range 6 {
		w.exec("h2", "SELECT pg_switch_wal(); CREATE TABLE IF NOT EXISTS t (n int); INSERT INTO t VALUES (1)")
		w.exec("h2", "CHECKPOINT")
	}
	h2.waitTrue("SELECT pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn) < 32 * 1024 * 1024 FROM pg_replication_slots WHERE slot_name = 'pgproxy_h1'")
	w.exec("h2", "CHECKPOINT")
	h1.run()
	h1.waitStreaming("h2")
	if n := h1.stepsOf(t, plan.ActionRebuild); n != 1 {
		t.Errorf("%d copies were made, not one", n)
	}
}

// TestCheckpointTookLong checks that a failed primary needs no rebuild if its last checkpoint spanned several
// WAL segments, as is usual under load. The new primary must still have those segments. Before PostgreSQL 15,
// the test also covers a crash during an exclusive backup.
func TestCheckpointTookLong(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"checkpoint_timeout": "30", "checkpoint_completion_target": "0.1"}})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	h1.waitLayoutSaved()
	w.exec("h1", "CREATE TABLE t AS SELECT generate_series(1, 100000) AS n")
	slow, begun := "SELECT pg_backup_start('it takes its time')", "SELECT wait_event = 'CheckpointWriteDelay' FROM pg_stat_activity WHERE backend_type = 'checkpointer'"
	if binaries(t).Major < 15 {
		slow, begun = "SELECT pg_start_backup('it takes its time')", "SELECT checkpoints_req > "+w.value("h1", "SELECT checkpoints_req FROM pg_stat_bgwriter")+" FROM pg_stat_bgwriter"
	}
	done := make(chan error, 1)
	go func() {
		done <- h1.server.Exec(t.Context(), "postgres", slow)
	}()
	h1.waitTrue(begun)
	for range 3 {
		w.exec("h1", "INSERT INTO t VALUES (1)")
		w.exec("h1", "SELECT pg_switch_wal()")
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	h2.runHousekeeping()
	h1.killServer(t)
	h1.wait("stopped", func(l *cluster.Local) bool { return l.Server == cluster.ServerStopped })
	h1.stop()
	w.failover("h2")
	w.exec("h2", "CHECKPOINT")
	h1.run()
	h1.waitStreaming("h2")
	if n := h1.stepsOf(t, plan.ActionRebuild); n != 0 {
		t.Errorf("%d copies were made", n)
	}
}

// TestDelayedStandbyRestarted checks that a restarted standby with recovery_min_apply_delay is not considered
// to be missing WAL. The primary has removed the WAL that the standby replays next, but the standby has it
// locally.
func TestDelayedStandbyRestarted(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"min_wal_size": "32", "max_wal_size": "32"}})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	w.exec("h2", "ALTER SYSTEM SET recovery_min_apply_delay = '1h'")
	w.exec("h2", "SELECT pg_reload_conf()")
	w.exec("h1", "CREATE TABLE t (n int)")
	for range 6 {
		w.exec("h1", "INSERT INTO t VALUES (1)")
		w.exec("h1", "SELECT pg_switch_wal()")
	}
	h1.waitTrue("SELECT flush_lsn >= pg_current_wal_lsn() FROM pg_stat_replication")
	w.exec("h1", "CHECKPOINT")
	w.exec("h1", "CHECKPOINT")
	if err := h2.server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	h2.wait("a standby again", func(l *cluster.Local) bool { return l.Server == cluster.ServerStandby && l.Task == "" })
	if h2.runHousekeeping() {
		t.Error("its log is said to be gone")
	}
}

// TestReplayHeldByQuery checks that a standby is not considered to be missing WAL while it catches up from
// the archive and a query blocks its replay. The primary has removed that WAL.
func TestReplayHeldByQuery(t *testing.T) {
	pgtest.Long(t)
	archive := t.TempDir()
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{
		"min_wal_size": "32", "max_wal_size": "32", "max_standby_archive_delay": "-1", "max_standby_streaming_delay": "-1",
		"archive_mode": "on", "archive_command": "cp %p " + archive + "/%f", "restore_command": "cp " + archive + "/%f %p",
	}})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	w.exec("h1", "CREATE TABLE t (n int)")
	h2.waitStreaming("h1")
	h2.stop()
	h1.stop()
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	conn, err := h2.server.Conn(t.Context(), "postgres", pgtest.Superuser)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if _, err := conn.Exec(t.Context(), "BEGIN; SELECT count(*) FROM t"); err != nil {
		t.Fatal(err)
	}
	w.exec("h1", "ALTER ROLE repl NOLOGIN")
	w.exec("h1", "SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
	h1.waitTrue("SELECT NOT EXISTS (SELECT FROM pg_stat_replication)")
	w.exec("h1", "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
	w.exec("h1", "DROP TABLE t")
	var ended string // last WAL segment that was completed
	for range 6 {
		ended = w.value("h1", "SELECT pg_walfile_name(pg_switch_wal())")
		w.exec("h1", "CREATE TABLE IF NOT EXISTS u (n int); INSERT INTO u VALUES (1)")
		w.exec("h1", "CHECKPOINT")
	}
	h2.waitTrue("SELECT wait_event_type = 'Lock' FROM pg_stat_activity WHERE backend_type = 'startup'")
	h1.waitTrue("SELECT last_archived_wal >= '" + ended + "' FROM pg_stat_archiver")
	w.exec("h1", "CHECKPOINT")
	w.exec("h1", "CHECKPOINT")
	w.exec("h1", "ALTER ROLE repl LOGIN")
	if h2.runHousekeeping() {
		t.Error("its log is said to be gone")
	}
}

// runHousekeeping runs the agent's housekeeping now, as if the server had not streamed for a long time. It
// reports whether the primary has removed WAL that the server needs.
func (h *host) runHousekeeping() (logGone bool) {
	h.w.t.Helper()
	h.stop()
	a := h.agent
	a.server.Conn.Allow(h.w.t.Context())
	logGone, err := a.housekeeping(h.w.t.Context(), a.inspect(h.w.t.Context()), time.Now().Add(-time.Hour), false)
	if err != nil {
		h.w.t.Error(err)
	}
	a.server.Conn.Shutdown()
	h.run()
	return logGone
}

// TestSourceLostAfterRewind checks that a rewound server gets its WAL from the next primary if its source
// fails before the server has reached consistency.
func TestSourceLostAfterRewind(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 2})
	h1, h2, h3 := w.hosts["h1"], w.hosts["h2"], w.hosts["h3"]
	h2.waitStreaming("h1")
	h3.waitStreaming("h1")
	h3.stop()
	// Simulate the state after a rewind: the server lacks the WAL segment that it needs to reach consistency.
	w.exec("h1", "CREATE TABLE t (n int)")
	w.exec("h1", "CHECKPOINT")
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.exec("h3", "CHECKPOINT")
	w.exec("h1", "SELECT pg_switch_wal()")
	w.exec("h1", "INSERT INTO t SELECT generate_series(1, 1000)")
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.exec("h3", "CHECKPOINT")
	last := w.value("h1", "SELECT pg_walfile_name(pg_current_wal_lsn())")
	if err := h3.server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(h3.cfg.DataDirectory, "pg_wal", last)); err != nil {
		t.Fatal(err)
	}
	if err := h3.agent.files.mark(h3.cfg.DataDirectory, marker{}); err != nil {
		t.Fatal(err)
	}
	h1.stop()
	if err := h1.server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.failover("h2")
	if out, err := h3.server.Command(t.Context(), "pg_ctl", "start", "-W", "-D", h3.cfg.DataDirectory, "-l", h3.server.LogFile).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	await.True(t, "the server starts", func() bool { return postmasterOf(t, h3.cfg.DataDirectory) != 0 })
	h3.run()
	h3.waitStreaming("h2")
	if n := h3.stepsOf(t, plan.ActionRebuild); n != 0 {
		t.Errorf("%d copies were made", n)
	}
}

// TestPromotedBehindItsTimeline checks that a former primary rejoins with correct data in a case where
// pg_rewind would miss changes. First h1 fails and then h2. h3 is promoted after it has received the history
// of timeline 2, but not all WAL of timeline 1. Its history then claims that timeline 1 ended where h2
// forked, so pg_rewind would treat h1's changes before that position as common.
func TestPromotedBehindItsTimeline(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 2})
	h1, h2, h3 := w.hosts["h1"], w.hosts["h2"], w.hosts["h3"]
	h2.waitStreaming("h1")
	h3.waitStreaming("h1")
	h1.waitLayoutSaved()
	w.exec("h1", "CREATE TABLE accounts AS SELECT n, 0 AS balance FROM generate_series(1, 1000) n")
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	h3.stop()
	w.exec("h3", "ALTER SYSTEM SET primary_conninfo = ''")
	w.exec("h3", "SELECT pg_reload_conf()")
	h3.waitTrue("SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'walreceiver'")
	w.exec("h1", "CREATE TABLE much AS SELECT generate_series(1, 1500000) AS n") // takes h3 a while to receive
	w.exec("h1", "UPDATE accounts SET balance = 1")
	w.exec("h1", "SELECT sum(balance) FROM accounts")
	w.exec("h1", "CHECKPOINT") // pg_rewind does not read WAL before this checkpoint
	w.exec("h1", "CREATE TABLE lost AS SELECT generate_series(1, 1000) AS n")
	if err := w.cluster.WaitForCatchup(t.Context(), "h2"); err != nil {
		t.Fatal(err)
	}
	h1.stop()
	h1.killServer(t)
	w.failover("h2")
	h2.stop()
	h3.run()
	history := filepath.Join(h3.cfg.DataDirectory, "pg_wal", "00000002.history")
	await.True(t, "the history file exists", func() bool { return disk.Exists(history) }, await.Every(5*time.Millisecond))
	h2.killServer(t)
	w.failover("h3")
	h1.run()
	h1.wait("back", func(l *cluster.Local) bool { return h1.streams("h3") && l.Task == "" && !l.Marker })
	const sum = "SELECT count(*) || ' accounts, sum ' || sum(balance) FROM accounts"
	w.exec("h3", "CREATE TABLE after ()")
	h1.waitTrue("SELECT pg_last_wal_replay_lsn() >= '" + w.value("h3", "SELECT pg_current_wal_lsn()") + "'")
	if a, b := w.value("h1", sum), w.value("h3", sum); a != b {
		t.Errorf("the standby has %s, its primary %s", a, b)
	}
}
