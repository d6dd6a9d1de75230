package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestSwitchover checks that the primary stops cleanly, the target gets all of its WAL, and the old primary
// follows without a rewind. It then fails a switchover back, and checks that the stopped primary is started
// again.
func TestSwitchover(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	w.exec("h1", "CREATE TABLE kept AS SELECT generate_series(1, 1000) AS n")

	old := w.stopFor("h2")
	if !old.Clean || old.End == 0 || old.Server != cluster.ServerStopped {
		t.Errorf("the old primary reports %+v", *old)
	}
	h2.wait("all received", func(l *cluster.Local) bool { return l.Server == cluster.ServerStandby && l.End >= old.End })
	if got := h2.agent.Local(); got.End != old.End {
		t.Errorf("the target has the log up to %v, the old primary wrote it up to %v", got.End, old.End)
	}
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	w.adopt("h2")
	h1.waitStreaming("h2")
	h1.wait("on the new timeline", func(l *cluster.Local) bool { return l.Timeline == 2 })
	if n := h1.stepsOf(t, plan.ActionRewind); n != 0 {
		t.Errorf("%d rewinds", n)
	}

	w.do(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h1", Status: cluster.StatusUp})
	w.do(cluster.Command{Kind: cluster.KindSetRole, Backend: "h1", Role: cluster.RoleStandby})
	w.stopFor("h1")
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseRestart})
	l := h2.wait("restarted", func(l *cluster.Local) bool { return l.Restarted })
	if l.Timeline != 2 || l.Server != cluster.ServerPrimary {
		t.Errorf("restarted as %s on timeline %d", l.Server, l.Timeline)
	}
}

// TestBeforeServing checks that the member can update the HBA file before the server starts, and before it is promoted.
func TestBeforeServing(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h1")
	h2 := w.hosts["h2"]
	if err := h2.server.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	calls := make(chan string, 100) // state of the server at each call
	h2.beforeServing = func(ctx context.Context) {
		if pids, _ := pgproc.In(h2.cfg.DataDirectory); len(pids) == 0 {
			calls <- "stopped"
			return
		}
		state, err := h2.server.QueryValue(ctx, "postgres", "SELECT CASE WHEN pg_is_in_recovery() THEN 'standby' ELSE 'primary' END")
		calls <- cmp.Or(state, fmt.Sprint(err))
	}
	h2.run()
	h2.waitStreaming("h1")
	old := w.stopFor("h2")
	h2.wait("all received", func(l *cluster.Local) bool { return l.Server == cluster.ServerStandby && l.End >= old.End })
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	w.adopt("h2")
	var got []string
	for len(calls) > 0 {
		got = append(got, <-calls)
	}
	if want := []string{"stopped", "standby"}; !slices.Equal(slices.Compact(got), want) {
		t.Errorf("at the calls of BeforeServing the server was %q, want %q", got, want)
	}
}

// TestSwitchoverSeenEnding inspects the old primary while its last process, usually the logger, is exiting.
// It checks that the shutdown is still attributed to the agent, so that the server rejoins.
func TestSwitchoverSeenEnding(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"logging_collector": "on"}})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	pids, err := pgproc.In(h1.agent.server.DataDir())
	logger := slices.IndexFunc(pids, func(pid int) bool {
		title, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		return strings.Contains(string(title), "logger")
	})
	if logger < 0 {
		t.Fatalf("no logger among %v: %v", pids, err)
	}
	if err := datadir.Signal(pids[logger], syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	resume := sync.OnceFunc(func() { _ = datadir.Signal(pids[logger], syscall.SIGCONT) })
	defer resume()
	w.orderStop("h2")
	h1.wait("only the logger is left", func(l *cluster.Local) bool {
		return l.Task == "" && l.Postmaster == cluster.PostmasterGone && l.Server == cluster.ServerHung
	})
	resume()
	old := h1.wait("stopped", func(l *cluster.Local) bool { return l.Stopped })
	h2.wait("all received", func(l *cluster.Local) bool { return l.Server == cluster.ServerStandby && l.End >= old.End })
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	w.adopt("h2")
	h1.waitStreaming("h2")
}

// TestSlowShutdownSparesTarget checks that a shutdown that takes long disconnects the other standby, but not the
// target of the switchover.
func TestSlowShutdownSparesTarget(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 2})
	pidOf := func(sql string) int {
		pid, err := strconv.Atoi(w.value("h1", sql))
		if err != nil {
			t.Fatal(err)
		}
		return pid
	}
	senders := make(map[string]int)
	for _, name := range []string{"h2", "h3"} {
		w.hosts[name].waitStreaming("h1")
		senders[name] = pidOf("SELECT active_pid FROM pg_replication_slots WHERE slot_name = '" + SlotName(name) + "'")
	}
	// The shutdown checkpoint waits for this process.
	writer := pidOf("SELECT pid FROM pg_stat_activity WHERE backend_type = 'background writer'")
	if err := datadir.Signal(writer, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	resume := sync.OnceFunc(func() { _ = datadir.Signal(writer, syscall.SIGCONT) })
	defer resume()
	w.orderStop("h2")
	await.True(t, "the WAL sender for h3 has exited", func() bool { return syscall.Kill(senders["h3"], 0) != nil }, paced...)
	if err := syscall.Kill(senders["h2"], 0); err != nil {
		t.Fatalf("the WAL sender for the target has exited (%v), want it to send the shutdown checkpoint", err)
	}
	resume()
	old := w.hosts["h1"].wait("stopped", func(l *cluster.Local) bool { return l.Stopped })
	w.hosts["h2"].wait("all received", func(l *cluster.Local) bool { return l.End >= old.End })
}

// TestShutdownThatHangs checks that a switchover does not wait for an old primary whose shutdown is blocked
// by the archiver.
func TestShutdownThatHangs(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"archive_mode": "on", "archive_command": "touch archiving; sleep 1000"}})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	w.exec("h1", "SELECT pg_switch_wal()")
	h1.waitTrue("SELECT count(modification) = 1 FROM pg_stat_file('archiving', true)")
	w.orderStop("h2")
	h1.wait("stopping", func(l *cluster.Local) bool { return l.Postmaster == cluster.PostmasterStopping })
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseRestart})
	l := h1.wait("restarted", func(l *cluster.Local) bool { return l.Restarted })
	if l.Timeline != 1 || l.Server != cluster.ServerPrimary {
		t.Errorf("restarted as %s on timeline %d", l.Server, l.Timeline)
	}
}

// stepsOf returns how often the agent has taken a step with action a.
func (h *host) stepsOf(t *testing.T, a plan.Action) int {
	t.Helper()
	total := 0
	for _, outcome := range []string{"done", "failed"} {
		total += counted(t, h.agent.metrics.steps.WithLabelValues(a.String(), outcome))
	}
	return total
}

// TestFrozenPrimary checks that a postmaster that was stopped with SIGSTOP is killed with its children in the
// barrier phase of a failover, and does not block the agent.
func TestFrozenPrimary(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	if err := h1.server.Pause(); err != nil {
		t.Fatal(err)
	}
	h1.wait("hung", func(l *cluster.Local) bool { return l.Server == cluster.ServerHung })
	w.refuse.Store(true)
	w.do(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Failover, Backend: "h1"})
	h1.wait("refused", func(l *cluster.Local) bool { return strings.Contains(l.Trouble, "not confirmed by the leader") })
	if !h1.hasProcesses() {
		t.Error("killed without the leader's confirmation")
	}
	w.refuse.Store(false)
	l := h1.wait("stopped", func(l *cluster.Local) bool { return l.Server == cluster.ServerStopped })
	if l.Clean || h1.hasProcesses() {
		t.Errorf("the frozen primary is %+v", *l)
	}
	if !disk.Exists(filepath.Join(h1.cfg.DataDirectory, "standby.signal")) {
		t.Error("whoever starts it now starts a primary")
	}
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseDetach})
	h2.wait("detached", func(l *cluster.Local) bool { return l.Detached })
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	w.adopt("h2")
	h1.waitStreaming("h2")
}

// TestFence checks that a primary without a majority becomes a standby without a source. It becomes the
// primary again when the majority is back, if no other server was promoted.
func TestFence(t *testing.T) {
	w := newWorld(t, pgtest.Options{}, "h1")
	h1 := w.hosts["h1"]
	h1.wait("primary", func(l *cluster.Local) bool { return l.Server == cluster.ServerPrimary })
	w.alone.Store(true)
	l := h1.wait("fenced", func(l *cluster.Local) bool { return l.Server == cluster.ServerStandby && l.Task == "" })
	if l.Timeline != 1 {
		t.Errorf("timeline %d", l.Timeline)
	}
	if err := h1.server.Exec(t.Context(), "postgres", "CREATE TABLE t ()"); err == nil {
		t.Error("it takes writes")
	}
	w.alone.Store(false)
	l = h1.wait("primary", func(l *cluster.Local) bool { return l.Server == cluster.ServerPrimary && l.Task == "" })
	if l.Timeline != 1 {
		t.Errorf("timeline %d", l.Timeline)
	}
	w.exec("h1", "CREATE TABLE t ()")

	// pgproxy is restarted and reaches no leader.
	h1.wait("settled", func(*cluster.Local) bool {
		return h1.agent.server.Layout().PrimaryOf == 1 && !disk.Exists(h1.agent.files.path("fenced"))
	})
	h1.stop()
	w.alone.Store(true)
	w.noLeaderSeen.Store(true)
	h1.run()
	h1.wait("fenced", func(l *cluster.Local) bool { return l.Server == cluster.ServerStandby && l.Task == "" })
	w.noLeaderSeen.Store(false)
	w.alone.Store(false)
	h1.wait("primary", func(l *cluster.Local) bool { return l.Server == cluster.ServerPrimary && l.Task == "" })
}

// TestFenceOnAFullDisk checks that a primary without a majority is stopped even if its agent cannot write any
// file.
func TestFenceOnAFullDisk(t *testing.T) {
	w := newWorld(t, pgtest.Options{}, "h1")
	h1 := w.hosts["h1"]
	h1.wait("primary", func(l *cluster.Local) bool { return l.Server == cluster.ServerPrimary })
	h1.waitLayoutSaved()
	files := filepath.Dir(h1.agent.files.path("fenced"))
	if err := os.Chmod(files, 0o500); err != nil {
		t.Fatal(err)
	}
	defer os.Chmod(files, 0o700)
	w.alone.Store(true)
	h1.wait("stopped", func(l *cluster.Local) bool { return postmasterOf(t, h1.cfg.DataDirectory) == 0 })
	if err := os.Chmod(files, 0o700); err != nil {
		t.Fatal(err)
	}
	w.alone.Store(false)
	h1.wait("primary", func(l *cluster.Local) bool { return l.Server == cluster.ServerPrimary && l.Task == "" })
}

// TestColdStart checks that the recorded primary and its standby are started in their previous roles. A
// standby stays down after an operator's shutdown, but is restarted after a crash.
func TestColdStart(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "none")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	for _, h := range []*host{h2, h1} {
		if err := h.server.Stop(t.Context(), pgtest.StopFast); err != nil {
			t.Fatal(err)
		}
	}
	// Without standby.signal, h2 would start as a primary unless the agent recreates the file.
	if err := os.Remove(filepath.Join(h2.cfg.DataDirectory, "standby.signal")); err != nil {
		t.Fatal(err)
	}
	w.refuse.Store(true)
	h1.run()
	h2.run()
	h2.wait("standby", func(l *cluster.Local) bool { return l.Server == cluster.ServerStandby })
	h1.wait("refused", func(l *cluster.Local) bool { return strings.Contains(l.Trouble, "not confirmed") })
	if postmasterOf(t, h1.cfg.DataDirectory) != 0 {
		t.Error("the primary was started without the leader's confirmation")
	}
	w.refuse.Store(false)
	h1.wait("primary", func(l *cluster.Local) bool { return l.Server == cluster.ServerPrimary })
	h2.waitStreaming("h1")

	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := h2.agent.server.StopFast(ctx, h2.agent.cfg.StopTimeout); err != nil { // shut down as an operator would
		t.Fatal(err)
	}
	h2.wait("stopped", func(l *cluster.Local) bool { return l.Server == cluster.ServerStopped && l.Clean })
	for range 3 {
		if l := h2.agent.Inspect(ctx); l.Server != cluster.ServerStopped || l.Task != "" {
			t.Fatalf("what its operator has stopped is %+v", *l)
		}
	}
	if err := h2.agent.start(ctx); err != nil { // start as an operator would
		t.Fatal(err)
	}
	h2.waitStreaming("h1")
	if err := datadir.KillAll(ctx, h2.cfg.DataDirectory); err != nil {
		t.Fatal(err)
	}
	h2.wait("stopped", func(l *cluster.Local) bool { return l.Server != cluster.ServerStandby })
	h2.waitStreaming("h1")
}

// TestSlots checks that every server has a slot for each other server, and that the slots of a standby
// advance with its checkpoints.
func TestSlots(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 2})
	for _, name := range []string{"h2", "h3"} {
		w.hosts[name].waitStreaming("h1")
	}
	w.exec("h1", "SELECT pg_create_physical_replication_slot('pgproxy_gone')")
	w.exec("h1", "SELECT pg_create_physical_replication_slot('mine')")
	for name, others := range map[string]string{"h1": "{mine,pgproxy_h1,pgproxy_h2,pgproxy_h3}", "h2": "{pgproxy_h1,pgproxy_h3}", "h3": "{pgproxy_h1,pgproxy_h2}"} {
		w.hosts[name].waitTrue("SELECT array_agg(slot_name::text ORDER BY slot_name) FILTER (WHERE slot_name NOT IN ('h2', 'h3')) = '" + others + "' FROM pg_replication_slots")
	}
	before := w.value("h2", "SELECT min(restart_lsn) FROM pg_replication_slots")
	w.exec("h1", "CREATE TABLE t AS SELECT generate_series(1, 10000)")
	w.exec("h1", "CHECKPOINT")
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.hosts["h1"].waitTrue("SELECT restart_lsn = (SELECT redo_lsn FROM pg_control_checkpoint()) FROM pg_replication_slots WHERE slot_name = 'pgproxy_h1'")
	w.exec("h2", "CHECKPOINT")
	w.hosts["h2"].waitTrue("SELECT min(restart_lsn) > '" + before + "' AND max(restart_lsn) <= pg_last_wal_replay_lsn() FROM pg_replication_slots")
}

// TestSlotsNeedNoLogin checks that routine maintenance of the slots needs no new connection.
func TestSlotsNeedNoLogin(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	for _, name := range []string{"h1", "h2"} {
		h := w.hosts[name]
		h.waitTrue("SELECT count(*) = 2 - pg_is_in_recovery()::int FROM pg_replication_slots WHERE starts_with(slot_name, 'pgproxy_')")
		h.stop()
		a := h.agent
		a.server.Conn.Allow(t.Context())
		// Simulate an operator who terminates all sessions during a query of the agent.
		if name == "h1" {
			w.exec("h1", "CREATE SEQUENCE times")
			if _, err := a.server.Conn.Run(t.Context(), "SELECT CASE WHEN nextval('public.times') = 1 THEN pg_terminate_backend(pg_backend_pid()) END"); err != nil {
				t.Errorf("a session that was ended is not opened again: %v", err)
			}
		}
		last := a.inspect(t.Context())
		socket := filepath.Join(h.server.SocketDir, fmt.Sprintf(".s.PGSQL.%d", h.server.Port))
		if err := os.Rename(socket, socket+".away"); err != nil {
			t.Fatal(err)
		}
		if _, err := a.server.Connect(t.Context()); err == nil {
			t.Fatal("the agent can log in without the socket: the test shows nothing")
		}
		if err := errors.Join(a.slots.update(t.Context(), last), os.Rename(socket+".away", socket)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		a.server.Conn.Shutdown()
	}
}

// TestLogGone checks that a standby is rebuilt if the primary has removed the WAL that it needs next.
func TestLogGone(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"min_wal_size": "32", "max_wal_size": "32"}})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.waitLayoutSaved()
	h1.stop()
	h2.stop()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := datadir.KillAll(ctx, h2.cfg.DataDirectory); err != nil {
		t.Fatal(err)
	}
	h1.waitTrue("SELECT NOT bool_or(active) FROM pg_replication_slots")
	w.exec("h1", "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
	for range 4 {
		w.exec("h1", "SELECT pg_switch_wal(); CREATE TABLE IF NOT EXISTS t (n int); INSERT INTO t VALUES (1)")
		w.exec("h1", "CHECKPOINT")
	}
	h1.run()
	h2.run()
	h2.waitStreaming("h1")
	if n := h2.stepsOf(t, plan.ActionRebuild); n != 1 {
		t.Errorf("%d copies were made, not one", n)
	}
}

// TestDebianLayout checks that the agent adopts a running server whose configuration files are outside the
// data directory, and learns their paths from the server.
func TestDebianLayout(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 1}, "none")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	for _, h := range []*host{h1, h2} {
		h.moveConfiguration(t)
	}
	h1.run()
	h2.run()
	h2.waitStreaming("h1")
	h1.waitLayoutSaved()
	h2.waitLayoutSaved()
	h1.killServer(t)
	h1.wait("stopped", func(l *cluster.Local) bool { return l.Server == cluster.ServerStopped })
	w.failover("h2")
	h1.waitStreaming("h2")
	if disk.Exists(filepath.Join(h1.cfg.DataDirectory, "postgresql.conf")) {
		t.Error("the rewound server has a postgresql.conf in its data directory")
	}
	if got, want := w.value("h1", "SHOW config_file"), filepath.Join(filepath.Dir(h1.dir), "etc", "postgresql.conf"); got != want {
		t.Errorf("it was started with %s, want %s", got, want)
	}
	if got := h1.environment(t); !slices.Contains(got, "ARCHIVE_KEY=its host's") || w.value("h1", "SHOW work_mem") != "7MB" {
		t.Errorf("it was not started as pg_ctlcluster starts it: %q", got)
	}
	w.recover("h1", false)
	if got := w.value("h1", "SHOW port"); got != fmt.Sprint(h1.server.Port) {
		t.Errorf("the port is %s", got)
	}
	// Stopping pgproxy leaves the server running.
	pid := postmasterOf(t, h1.cfg.DataDirectory)
	h1.stop()
	if pid == 0 || postmasterOf(t, h1.cfg.DataDirectory) != pid {
		t.Error("the server has not outlived the agent")
	}
}

// moveConfiguration moves the configuration files out of the data directory, as on Debian, and restarts the
// server.
func (h *host) moveConfiguration(t *testing.T) {
	t.Helper()
	if err := h.server.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	etc := filepath.Join(filepath.Dir(h.dir), "etc")
	if err := os.Mkdir(etc, 0o700); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"postgresql.conf", "pg_hba.conf", "pg_ident.conf"} {
		if err := os.Rename(filepath.Join(h.cfg.DataDirectory, name), filepath.Join(etc, name)); err != nil {
			t.Fatal(err)
		}
	}
	for name, content := range map[string]string{
		"environment": "ARCHIVE_KEY = 'its host''s'\n", "pg_ctl.conf": "pg_ctl_options = '-o -cwork_mem=7MB'\n",
	} {
		if err := os.WriteFile(filepath.Join(etc, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	conf, err := os.OpenFile(filepath.Join(etc, "postgresql.conf"), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprintf(conf, "data_directory = '%s'\nhba_file = '%s/pg_hba.conf'\nident_file = '%s/pg_ident.conf'\n", h.cfg.DataDirectory, etc, etc)
	if err := conf.Close(); err != nil {
		t.Fatal(err)
	}
	out, err := h.server.Command(t.Context(), "pg_ctl", "start", "-D", h.cfg.DataDirectory, "-l", h.server.LogFile,
		"-o", "-c config_file="+filepath.Join(etc, "postgresql.conf")).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// killServer kills a server that is not a child of this process.
func (h *host) killServer(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := datadir.KillAll(ctx, h.cfg.DataDirectory); err != nil {
		t.Fatal(err)
	}
}

// TestLookIsBounded checks that an inspection of a frozen server returns and reports the server as hung.
func TestLookIsBounded(t *testing.T) {
	w := newWorld(t, pgtest.Options{}, "h1")
	h1 := w.hosts["h1"]
	if err := h1.server.Pause(); err != nil {
		t.Fatal(err)
	}
	// blocks forever if the inspection has no timeout
	if l := h1.agent.Inspect(t.Context()); l.Server != cluster.ServerHung {
		t.Errorf("a frozen server is %s", l.Server)
	}
}

// TestReplacedPrimaryStarted replaces a primary that an operator has shut down. It checks that the server
// comes up as a standby when the operator starts it again.
func TestReplacedPrimaryStarted(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	if err := h1.server.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	h1.wait("stopped", func(l *cluster.Local) bool { return l.Server == cluster.ServerStopped && l.Clean })
	w.failover("h2")
	await.True(t, "standby.signal keeps the old primary from starting as one", func() bool { return disk.Exists(filepath.Join(h1.cfg.DataDirectory, "standby.signal")) })
	if err := h1.server.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	h1.waitStreaming("h2")
}
