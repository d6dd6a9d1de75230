package agent

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestFailoverDuringWork checks a failover under adverse conditions: a long query blocks replay on the
// standby, the standby accepts no new logins of the agent, archiving lags, and all servers share one
// synchronous_standby_names. The old primary must rejoin with all user files in its data directory.
func TestFailoverDuringWork(t *testing.T) {
	archive := t.TempDir()
	if err := os.Chmod(archive, 0o777); err != nil {
		t.Fatal(err)
	}
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{
		"max_standby_streaming_delay": "-1", "synchronous_standby_names": "h2", "recovery_end_command": "sleep 3",
		"archive_mode": "on", "archive_command": fmt.Sprintf("test -e %[1]s/open && cp %%p %[1]s/%%f", archive),
	}}, "none")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	w.exec("h1", "CREATE ROLE agent LOGIN SUPERUSER; CREATE TABLE r AS SELECT 1 AS n")
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, h := range []*host{h1, h2} {
		h.setHBA(t, "local all all trust\nhost all all 127.0.0.1/32 scram-sha-256\nhost replication all 127.0.0.1/32 scram-sha-256\n")
		h.cfg.Connect = strings.Replace(h.cfg.Connect, "user="+pgtest.Superuser, "user=agent", 1)
		h.run()
	}
	h2.waitStreaming("h1")
	report, err := h2.server.Conn(t.Context(), "postgres", pgtest.Superuser)
	if err != nil {
		t.Fatal(err)
	}
	defer report.Close(t.Context())
	if _, err := report.Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM r"); err != nil {
		t.Fatal(err)
	}
	dump := filepath.Join(h1.cfg.DataDirectory, "dumps", "sunday")
	if err := os.MkdirAll(filepath.Dir(dump), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(dump, make([]byte, maxConfigFileSize+1), 0o600); err != nil {
		t.Fatal(err)
	}
	w.exec("h1", "ALTER ROLE agent NOLOGIN; TRUNCATE r; INSERT INTO r VALUES (2), (3)")
	segment := w.value("h1", "SELECT pg_walfile_name(pg_switch_wal())")
	h2.waitTrue("SELECT wait_event_type = 'Lock' FROM pg_stat_activity WHERE backend_type = 'startup'")
	blockers := h2.agent.Blockers(t.Context())
	if who := fmt.Sprintf("%d %s@postgres since 2", report.PgConn().PID(), pgtest.Superuser); !strings.HasPrefix(blockers, who) {
		t.Errorf("the replay waits for %q, want %s...", blockers, who)
	}

	h1.killServer(t)
	w.failover("h2")
	await.True(t, "the agent reports the sessions that it has ended", func() bool { return h2.ended.Load() != nil })
	if got := *h2.ended.Load(); got != blockers {
		t.Errorf("the agent has ended %q, want %q", got, blockers)
	}
	if err := h2.agent.killHungRestore(t.Context(), nil); err != nil {
		t.Errorf("a promotion that ends while it is looked for its restore_command: %v", err)
	}
	if n := w.value("h2", "SELECT count(*) FROM r"); n != "2" {
		t.Errorf("%s rows on the new primary, want those of the last commit", n)
	}
	if names := w.value("h2", "SHOW synchronous_standby_names"); names != `FIRST 1 ("h1")` {
		t.Errorf("the new primary waits for %s", names)
	}
	w.exec("h2", "SET synchronous_commit = local; ALTER ROLE agent LOGIN")
	h1.waitStreaming("h2")
	if _, err := os.Stat(dump); err != nil {
		t.Errorf("what lay in the data directory: %v", err)
	}
	if err := os.WriteFile(filepath.Join(archive, "open"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	await.True(t, segment+" is in the archive", func() bool { return disk.Exists(filepath.Join(archive, segment)) })
}

// TestSwitchoverDuringWork checks a switchover while archive_command hangs and the old primary has a recovery
// target that is left from a restore.
func TestSwitchoverDuringWork(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"archive_mode": "on", "archive_command": "sleep 1000"}}, "h2")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h1.cfg.StopTimeout = 2 * time.Second
	h1.run()
	h2.waitStreaming("h1")
	conf, err := os.OpenFile(filepath.Join(h1.cfg.DataDirectory, "postgresql.conf"), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conf.WriteString("recovery_target_time = '2020-01-01 00:00:00+00'\n"); err != nil {
		t.Fatal(err)
	}
	conf.Close()
	w.exec("h1", "SELECT pg_switch_wal()")
	old := w.stopFor("h2")
	if old.Postmaster != cluster.PostmasterStopping {
		t.Errorf("its archive is not waited for: %+v", *old)
	}
	h2.wait("all received", func(l *cluster.Local) bool { return l.End >= old.End })
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	w.adopt("h2")
	w.exec("h2", "CREATE TABLE after_it (n int)")
	h1.waitStreaming("h2")
	h1.waitTrue("SELECT to_regclass('after_it') IS NOT NULL")
}

// TestDelayedStandbyTakesOver checks that the end of a standby's WAL is known before recovery_min_apply_delay
// lets the standby replay it.
func TestDelayedStandbyTakesOver(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	w.exec("h2", "ALTER SYSTEM SET recovery_min_apply_delay = '1h'")
	w.exec("h2", "SELECT pg_reload_conf()")
	w.exec("h1", "CREATE TABLE r AS SELECT generate_series(1, 1000) AS n")
	end, err := cluster.ParseLSN(w.value("h1", "SELECT pg_current_wal_flush_lsn()"))
	if err != nil {
		t.Fatal(err)
	}
	h2.wait("all received", func(l *cluster.Local) bool { return l.End >= end })
	if err := h2.server.Restart(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	h2.wait("up", func(l *cluster.Local) bool { return l.Server == cluster.ServerStandby })
	h1.killServer(t)
	w.failover("h2")
	if n := w.value("h2", "SELECT count(*) FROM r"); n != "1000" {
		t.Errorf("%s rows on the new primary", n)
	}
}

// TestFailoverSlots checks that a logical failover slot, which PostgreSQL 17 synchronizes to standbys,
// survives a switchover and the switchover back.
func TestFailoverSlots(t *testing.T) {
	if binaries(t).Major < 17 {
		pgtest.Long(t) // the suite short-versions runs this test on the newest version
		t.Logf("version %d has no failover slots", binaries(t).Major)
		return
	}
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"wal_level": "logical", "sync_replication_slots": "on", "hot_standby_feedback": "on"}})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	w.exec("h1", "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput', false, false, true)")
	// A slot is synchronized only after its consumer has advanced it.
	awaitSynced := func(standby, primary string) {
		t.Helper()
		await.Until(t, standby+" has a copy of the slot of "+primary, func(ctx context.Context) error {
			w.exec(primary, "SELECT pg_log_standby_snapshot()")
			w.exec(primary, "SELECT pg_replication_slot_advance('cdc', pg_current_wal_lsn())")
			return w.hosts[standby].isTrue(ctx, "SELECT count(*) = 1 FROM pg_replication_slots WHERE slot_name = 'cdc' AND synced AND NOT temporary")
		}, paced...)
	}
	awaitSynced("h2", "h1")
	// Use a switchover, because pg_rewind would remove the slot after a failover.
	old := w.stopFor("h2")
	h2.wait("all received", func(l *cluster.Local) bool { return l.End >= old.End })
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	w.adopt("h2")
	h1.waitStreaming("h2")
	awaitSynced("h1", "h2")
}
