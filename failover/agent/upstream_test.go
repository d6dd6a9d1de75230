package agent

import (
	"context"
	"strings"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestAlterSystemRefused checks that a server that rejects ALTER SYSTEM is still redirected to its primary,
// and keeps its other settings.
func TestAlterSystemRefused(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h1")
	h2 := w.hosts["h2"]
	w.exec("h2", "ALTER SYSTEM SET work_mem = '7MB'")
	h2.refuseAlterSystem(t)
	h2.run()
	h2.waitStreaming("h1")
	if got := w.value("h2", "SHOW work_mem"); got != "7MB" {
		t.Errorf("work_mem is %s", got)
	}
}

// TestSlotBeforeFollowing checks that a standby creates its own slot before it follows a primary. The
// primary's agent has not created the slot, and the primary admits the role only for replication.
func TestSlotBeforeFollowing(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "none")
	w.hosts["h1"].setHBA(t, "local all all trust\nhost all repl 127.0.0.1/32 reject\nhost all all 127.0.0.1/32 scram-sha-256\nhost replication repl 127.0.0.1/32 scram-sha-256\n")
	h2 := w.hosts["h2"]
	h2.run()
	h2.waitStreaming("h1")
	if log := h2.server.LogTail(1000); strings.Contains(log, `"pgproxy_h2" does not exist`) {
		t.Errorf("it was told to use a slot that was not there:\n%s", log)
	}
}

// TestFollowBusyPrimary checks that a streaming standby keeps its connection while its primary responds to no
// login, so that its slot cannot be created.
func TestFollowBusyPrimary(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "none")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	const streams = "SELECT count(*) = 1 FROM pg_stat_wal_receiver WHERE status = 'streaming'"
	h2.waitTrue(streams)
	before := w.value("h2", "SHOW primary_slot_name")
	pid := postmasterOf(t, h1.cfg.DataDirectory)
	if pid == 0 {
		t.Fatal("the primary's postmaster is not found")
	}
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil { // existing sessions keep working
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
	h2.run()
	h2.wait("waiting for its primary", func(l *cluster.Local) bool {
		return strings.Contains(l.Trouble, "keeps its current connection") || w.value("h2", "SHOW primary_slot_name") != before
	})
	if slot := w.value("h2", "SHOW primary_slot_name"); slot != before || w.value("h2", streams) != "t" {
		t.Fatalf("it was pointed to the slot %s of a primary that has not answered", slot)
	}
	if err := syscall.Kill(pid, syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	h2.waitStreaming("h1")
	if log := h2.server.LogTail(1000); strings.Contains(log, `"pgproxy_h2" does not exist`) {
		t.Errorf("it was told to use a slot that was not there:\n%s", log)
	}
}

// TestReplacedPassword checks that the agent's own connections to other servers use the new password after a
// reload.
func TestReplacedPassword(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h1")
	h2 := w.hosts["h2"]
	h2.run()
	h2.waitStreaming("h1")
	w.exec("h1", "ALTER ROLE repl PASSWORD 'another'")
	if err := h2.agent.UsePassword("another"); err != nil {
		t.Fatal(err)
	}
	h1 := w.log.State().Backend("h1")
	if lacks := h2.agent.Lacks(t.Context()); len(lacks) != 0 {
		t.Errorf("missing: %q", lacks)
	}
	if err := h2.agent.slots.reserve(t.Context(), h1); err != nil {
		t.Errorf("reserve slot: %v", err)
	}
	if err := h2.agent.checkpointOn(t.Context(), h1, 1); err != nil {
		t.Errorf("before a rewind: %v", err)
	}
	if _, err := h2.agent.planRebuild(t.Context(), h1); err != nil {
		t.Errorf("before a copy: %v", err)
	}
}

// TestFollowInTurn checks that one standby is always streaming while several standbys reconnect.
func TestFollowInTurn(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 2}, "h1")
	h1 := w.hosts["h1"]
	conn, err := h1.server.Conn(t.Context(), "postgres", pgtest.Superuser)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if _, err := conn.Exec(t.Context(), "SELECT pg_advisory_lock($1)", reconnectLockKey); err != nil {
		t.Fatal(err)
	}
	w.hosts["h2"].run()
	w.hosts["h3"].run()
	h1.waitTrue("SELECT count(*) = 2 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted")
	if _, err := conn.Exec(t.Context(), "SELECT pg_advisory_unlock($1)", reconnectLockKey); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for ours := 0; ours < 2; {
		var streams int
		err := conn.QueryRow(ctx, `SELECT count(*), count(*) FILTER (WHERE starts_with(slot_name, $1))
			FROM pg_stat_replication r JOIN pg_replication_slots s ON s.active_pid = r.pid WHERE r.state = 'streaming'`, plan.SlotPrefix).Scan(&streams, &ours)
		if err != nil {
			t.Fatal(err)
		}
		if streams == 0 {
			t.Fatal("no standby streams")
		}
	}
}

// TestReplacedSlot checks that the slot that a standby used before pgproxy adopted it is dropped, and that no
// other slot is.
func TestReplacedSlot(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 2}, "h1")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	w.exec("h1", "SELECT pg_create_physical_replication_slot('backup', true)")
	h2.run()
	h2.waitStreaming("h1")
	h1.waitTrue("SELECT string_agg(slot_name, ' ' ORDER BY slot_name) = 'backup h3 pgproxy_h1 pgproxy_h2 pgproxy_h3' FROM pg_replication_slots")
	conn, err := h1.agent.server.Connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer query.Close(conn)
	idle, err := idleSlots(t.Context(), conn, 0, nil)
	if err != nil || len(idle) != 1 || !strings.Contains(idle[0], "pg_drop_replication_slot('backup')") {
		t.Errorf("slots that nobody uses: %q, %v", idle, err) // h3 uses its own slot
	}
}

// TestStandbyGetsKeepalives checks that a standby with the primary_conninfo of pgproxy 1.1.0 reconnects with TCP
// keepalives, without a restart.
func TestStandbyGetsKeepalives(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.stop()
	earlier := strings.Replace(w.value("h2", "SHOW primary_conninfo"), " "+keepalives, "", 1)
	w.exec("h2", "ALTER SYSTEM SET primary_conninfo = "+sqlquote.Literal(earlier))
	w.exec("h2", "SELECT pg_reload_conf()")
	const receiver = "SELECT count(*) = 1 FROM pg_stat_wal_receiver WHERE status = 'streaming' AND conninfo "
	h2.waitTrue(receiver + "!~ 'keepalives_count'")
	before := postmasterOf(t, h2.cfg.DataDirectory)
	h2.run()
	h2.waitTrue(receiver + "~ 'keepalives_idle=30 .*keepalives_count=4'") // agent.replication.options sets the idle time
	if after := postmasterOf(t, h2.cfg.DataDirectory); after != before {
		t.Errorf("the postmaster is %d, want %d as before", after, before)
	}
}
