package agent

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestCopyIsNeverSynchronous checks that a base backup neither delays nor confirms commits if
// synchronous_standby_names has a *, and that its slot follows it.
func TestCopyIsNeverSynchronous(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 2, Settings: map[string]string{"synchronous_commit": "local"}}, "none")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	if err := h2.server.Stop(t.Context(), pgtest.StopImmediate); err != nil {
		t.Fatal(err)
	}
	// The copy would take ten minutes. It reports its position each second.
	h2.replaceProgram(t, "pg_basebackup", "exec "+filepath.Join(h2.cfg.BinDirectory, "pg_basebackup")+` --max-rate=32k --status-interval=1 "$@"`+"\n")
	w.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2"})
	h2.run()
	const stream = " FROM pg_stat_replication WHERE application_name = 'pg_basebackup' AND state = 'streaming'"
	const slot = "(SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = 'pgproxy_h2')"
	switchWAL := func() string {
		return w.value("h1", "SELECT pg_logical_emit_message(false, '', '') FROM pg_switch_wal()")
	}
	h1.waitTrue("SELECT count(*) = 1" + stream)
	w.exec("h1", "CREATE TABLE t ()")
	first := switchWAL()
	w.exec("h1", "INSERT INTO t DEFAULT VALUES")
	commit := func(ctx context.Context) error {
		return h1.server.Exec(ctx, "postgres", "SET synchronous_commit = remote_write; INSERT INTO t DEFAULT VALUES")
	}

	// Only h3 can confirm, so a list that needs two standbys must wait.
	for _, names := range []string{"FIRST 2 (*)", "ANY 2 (*)", "FIRST 2 (pg_basebackup, *)"} {
		w.exec("h1", "ALTER SYSTEM SET synchronous_standby_names = '"+names+"'")
		w.exec("h1", "SELECT pg_reload_conf()")
		h1.waitTrue("SELECT current_setting('synchronous_standby_names') = '" + names + "' AND sync_state <> 'async' FROM pg_stat_replication WHERE application_name = 'h3'")
		// The checkpointer makes commits wait, and reads the setting before it starts a checkpoint.
		w.exec("h1", "CHECKPOINT")
		result := make(chan error, 1)
		go func() { result <- commit(t.Context()) }()
		const waiting = " FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
		h1.waitTrue("SELECT count(*) = 1" + waiting)
		end := w.value("h1", "SELECT pg_switch_wal()")
		h1.waitTrue("SELECT write_lsn >= '" + end + "'" + stream)
		if got := w.value("h1", "SELECT concat(sync_state, ' ', flush_lsn IS NULL, ' ', (SELECT count(*)"+waiting+"))"+stream); got != "async t 1" {
			t.Errorf("with %s, the copy's state, its lack of a flush position and the waiting commits are %q, want async t 1", names, got)
		}
		w.exec("h1", "SELECT pg_cancel_backend(pid)"+waiting)
		<-result
	}
	h1.waitTrue("SELECT " + slot + " > '" + first + "'")

	// The copy stands still. Commits continue, and the slot keeps what the copy lacks.
	sender, err := strconv.Atoi(w.value("h1", "SELECT pid"+stream))
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(sender, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Kill(sender, syscall.SIGCONT) }()
	for _, names := range []string{"*", "ANY 1 (*)", "FIRST 1 (pg_basebackup, *)"} {
		w.exec("h1", "ALTER SYSTEM SET synchronous_standby_names = '"+names+"'")
		w.exec("h1", "SELECT pg_reload_conf()")
		h1.waitTrue("SELECT current_setting('synchronous_standby_names') = '" + names + "'")
		switchWAL()
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		if err := commit(ctx); err != nil {
			t.Errorf("with %s, a commit returned %v, want success", names, err)
		}
		cancel()
	}
	if got := w.value("h1", "SELECT "+slot+" <= write_lsn"+stream); got != "t" {
		t.Errorf("the slot keeps the WAL that the copy lacks = %s, want t", got)
	}
}

// TestTemporarySlotOfCopy checks that a base backup without a slot of its server gets a temporary one.
func TestTemporarySlotOfCopy(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h2")
	h1, dir := w.hosts["h1"], t.TempDir()
	w.hosts["h2"].waitStreaming("h1")
	holder := walHolder{a: w.hosts["h2"].agent, source: w.log.State().Backend("h1"), dir: dir}
	release, err := holder.hold(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var positions []string
	for range 2 {
		w.exec("h1", "SELECT pg_switch_wal()")
		positions = append(positions, w.value("h1", "SELECT pg_logical_emit_message(true, '', '')"))
	}
	if err := os.WriteFile(filepath.Join(dir, w.value("h1", "SELECT pg_walfile_name('"+positions[1]+"')")), nil, 0o600); err != nil {
		t.Error(err)
	}
	h1.waitTrue(fmt.Sprintf("SELECT restart_lsn - '0/0' = ('%s' - '0/0'::pg_lsn)::bigint / setting::int * setting::int FROM pg_replication_slots, pg_settings WHERE temporary AND name = 'wal_segment_size'", positions[0]))
	release()
	h1.waitTrue("SELECT count(*) = 0 FROM pg_replication_slots WHERE temporary")
}
