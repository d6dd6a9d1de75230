package agent

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestDivergedStandby checks that a standby with more WAL than the promoted server is rewound automatically
// and then follows it.
func TestDivergedStandby(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 2})
	w.hosts["h2"].waitStreaming("h1")
	h3 := w.hosts["h3"]
	h3.waitStreaming("h1")
	// h2 stops receiving WAL, while h3 continues.
	h2 := w.hosts["h2"]
	h2.stop()
	w.exec("h2", "ALTER SYSTEM SET primary_conninfo = ''")
	w.exec("h2", "SELECT pg_reload_conf()")
	h2.waitTrue("SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'walreceiver'")
	w.exec("h1", "CREATE TABLE lost AS SELECT generate_series(1, 1000) AS n")
	if err := w.cluster.WaitForCatchup(t.Context(), "h3"); err != nil {
		t.Fatal(err)
	}
	h2.run()
	if err := w.hosts["h1"].server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	// The leader does not wait for h3, as if that host were unreachable.
	w.failover("h2")
	h3.waitStreaming("h2")
	if got := w.value("h3", "SELECT count(*) FROM pg_class WHERE relname = 'lost'"); got != "0" {
		t.Error("the diverged standby has kept what the new primary does not have")
	}
	w.exec("h2", "CREATE TABLE after_failover ()")
	h3.waitTrue("SELECT to_regclass('after_failover') IS NOT NULL")
	w.hosts["h1"].waitStreaming("h2")
	if lost := w.hosts["h1"].reportedLoss.Load(); lost == nil || lost.Transactions == 0 || lost.Bytes < 1000 {
		t.Errorf("%+v are said to be lost; it was a table with 1000 rows", lost)
	}
}

// waitLayoutSaved waits until the agent has saved the layout that it needs when its server is down.
func (h *host) waitLayoutSaved() {
	h.w.t.Helper()
	h.wait("remembered", func(*cluster.Local) bool { return disk.Exists(filepath.Join(h.dir, "agent", "server.json")) })
}

// TestRewindInterrupted checks that a data directory with the marker of an unfinished rewind is always
// rebuilt.
func TestRewindInterrupted(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.waitLayoutSaved()
	h2.stop()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := datadir.KillAll(ctx, h2.cfg.DataDirectory); err != nil {
		t.Fatal(err)
	}
	if err := h2.agent.files.mark(h2.cfg.DataDirectory, marker{}); err != nil {
		t.Fatal(err)
	}
	// The marker in the data directory is enough, even if pgproxy's data_dir is lost.
	if err := os.Remove(h2.agent.files.path("marker.json")); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	h2.run()
	l := h2.waitStreaming("h1")
	if l.Marker {
		t.Error("the marker is left")
	}
	info, err := os.Stat(filepath.Join(h2.cfg.DataDirectory, "PG_VERSION"))
	if err != nil || info.ModTime().Before(began.Truncate(time.Second)) {
		t.Errorf("the directory was not made anew: %v, %v", info, err)
	}
}

// newReplaced returns the host h1 after its server was killed and h2 was promoted. The agent of h1 is not
// running.
func newReplaced(t *testing.T) *host {
	t.Helper()
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h1 := w.hosts["h1"]
	w.hosts["h2"].waitStreaming("h1")
	h1.waitLayoutSaved()
	h1.stop()
	h1.killServer(t)
	w.failover("h2")
	return h1
}

// TestStoppedWhileRewinding stops pgproxy before a rewind has changed anything. It checks that the server
// does not become a second primary if its host then starts it.
func TestStoppedWhileRewinding(t *testing.T) {
	pgtest.Long(t)
	h1 := newReplaced(t)
	begun := filepath.Join(t.TempDir(), "begun")
	h1.replaceProgram(t, "pg_rewind", ": >"+begun+"\nexec sleep 1000\n")
	h1.run()
	await.True(h1.w.t, "a rewind has begun", func() bool { return disk.Exists(begun) })
	h1.stop()
	if !disk.Exists(filepath.Join(h1.cfg.DataDirectory, "standby.signal")) {
		t.Error("it would come up as a primary")
	}
}

// replaceProgram makes the host's agent run a shell script instead of one of PostgreSQL's binaries.
func (h *host) replaceProgram(t *testing.T, name, text string) {
	t.Helper()
	bin := t.TempDir()
	programs, err := os.ReadDir(h.cfg.BinDirectory)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range programs {
		if p.Name() == name {
			continue
		}
		if err := os.Symlink(filepath.Join(h.cfg.BinDirectory, p.Name()), filepath.Join(bin, p.Name())); err != nil {
			t.Fatal(err)
		}
	}
	writeProgram(t, filepath.Join(bin, name), text)
	h.cfg.BinDirectory = bin
}

// TestKilledBeforeSync kills pgproxy while pg_rewind or pg_basebackup is syncing its files. It checks that
// the host cannot start the server as a second primary, and that the server later rejoins with its own
// configuration.
func TestKilledBeforeSync(t *testing.T) {
	pgtest.Long(t)
	t.Run("rewind", func(t *testing.T) { killedBeforeSync(t, "pg_rewind") })
	t.Run("copy in place", func(t *testing.T) { killedBeforeSync(t, "pg_basebackup") })
}

func killedBeforeSync(t *testing.T, program string) {
	h1 := newReplaced(t)
	programs, copied := h1.cfg.BinDirectory, filepath.Join(t.TempDir(), "copied")
	command := filepath.Join(programs, program) + ` "$@"`
	h1.replaceProgram(t, program, `case "$*" in *--dry-run*) exec `+command+` ;; esac`+"\n"+command+" && : >"+copied+" && exec sleep 1000\n")
	if program == "pg_basebackup" {
		h1.w.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h1", InPlace: true})
	}
	h1.run()
	await.True(h1.w.t, "the files are copied", func() bool { return disk.Exists(copied) })
	h1.stop() // the agent does not clean up
	port := fmt.Sprintf("-p %d", h1.server.Port)
	out, err := h1.server.Command(t.Context(), "pg_ctl", "start", "-D", h1.cfg.DataDirectory, "-o", port, "-l", h1.server.LogFile).CombinedOutput()
	if err == nil {
		t.Errorf("it comes up: %s", out)
		h1.killServer(t)
	}
	h1.cfg.BinDirectory = programs
	h1.run()
	h1.waitStreaming("h2")
	if n := h1.stepsOf(t, plan.ActionRebuild); n != 1 {
		t.Errorf("%d copies were made, not one", n)
	}
}

// TestKilledWhileReplaying is like TestStoppedWhileRewinding, but kills pgproxy during the crash recovery
// that precedes the rewind.
func TestKilledWhileReplaying(t *testing.T) {
	pgtest.Long(t)
	h1 := newReplaced(t)
	replayed := filepath.Join(t.TempDir(), "replayed")
	postgres := filepath.Join(h1.cfg.BinDirectory, "postgres") + ` "$@"`
	h1.replaceProgram(t, "postgres", `case "$*" in --single*) `+postgres+" && : >"+replayed+" && exec sleep 1000 ;; esac\nexec "+postgres+"\n")
	h1.run()
	await.True(h1.w.t, "the server has replayed its WAL", func() bool { return disk.Exists(replayed) })
	if !disk.Exists(filepath.Join(h1.cfg.DataDirectory, "standby.signal")) {
		t.Error("it would come up as a primary")
	}
}

// TestStoppedAfterRewind checks that no rebuild is needed if pgproxy stops between the end of a rewind and
// the start of the server.
func TestStoppedAfterRewind(t *testing.T) {
	pgtest.Long(t)
	h1 := newReplaced(t)
	programs, begun := h1.cfg.BinDirectory, filepath.Join(t.TempDir(), "begun")
	h1.replaceProgram(t, "pg_ctl", ": >"+begun+"\nexec sleep 4\n")
	h1.run()
	await.True(h1.w.t, "the server is started", func() bool { return disk.Exists(begun) })
	h1.stop()
	h1.cfg.BinDirectory = programs
	h1.run()
	h1.waitStreaming("h2")
	if n := h1.stepsOf(t, plan.ActionRebuild); n != 0 {
		t.Errorf("%d copies were made", n)
	}
}

// TestFileOfRoot checks that an unreadable file in the data directory prevents neither a rewind nor a rebuild
// of that server. The file is reported, because it would prevent base backups from this server.
func TestFileOfRoot(t *testing.T) {
	h1 := newReplaced(t)
	leave := func() {
		if err := os.WriteFile(filepath.Join(h1.cfg.DataDirectory, "postgresql.conf.bak"), nil, 0o000); err != nil {
			t.Fatal(err)
		}
	}
	leave()
	h1.run()
	h1.waitStreaming("h2")
	leave()
	if lacks := strings.Join(h1.agent.Lacks(t.Context()), "\n"); !strings.Contains(lacks, "postgresql.conf.bak: while that file exists") {
		t.Errorf("missing: %q", lacks)
	}
	h1.w.recover("h1", false)
	if n := h1.stepsOf(t, plan.ActionRebuild); n != 1 {
		t.Errorf("%d copies were made, not one", n)
	}
}

// TestRewindFromArchive checks that pg_rewind fetches WAL from the archive if the old primary has removed it,
// so that no rebuild is needed. That must work with postgresql.conf inside or outside the data directory.
func TestRewindFromArchive(t *testing.T) {
	pgtest.Long(t)
	t.Run("initdb", func(t *testing.T) { rewindFromArchive(t, func(*host) {}) })
	t.Run("Debian", func(t *testing.T) { rewindFromArchive(t, func(h *host) { h.moveConfiguration(t) }) })
}

func rewindFromArchive(t *testing.T, prepare func(*host)) {
	archive := t.TempDir()
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{
		"archive_mode": "on", "archive_command": "cp %p " + archive + "/%f", "restore_command": "cp " + archive + "/%f %p",
		"jit_provider": "plpgsql", // not a JIT provider, so any JIT compilation fails
	}}, "none")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	for _, h := range []*host{h1, h2} {
		prepare(h)
		h.run()
	}
	h2.waitStreaming("h1")
	h1.waitLayoutSaved()
	h1.stop()
	w.exec("h1", "CHECKPOINT") // last checkpoint that both servers have
	shared := w.value("h1", "SELECT redo_wal_file FROM pg_control_checkpoint()")
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	h2.stop()
	w.exec("h2", "ALTER SYSTEM SET primary_conninfo = ''")
	w.exec("h2", "SELECT pg_reload_conf()")
	h2.waitTrue("SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'walreceiver'")
	w.exec("h1", "SELECT pg_switch_wal()")
	w.exec("h1", "CREATE TABLE lost AS SELECT 1 AS n")
	w.exec("h1", "CHECKPOINT")
	h1.waitTrue("SELECT last_archived_wal >= '" + shared + "' FROM pg_stat_archiver")
	h1.killServer(t)
	if err := os.Remove(filepath.Join(h1.cfg.DataDirectory, "pg_wal", shared)); err != nil {
		t.Fatal(err)
	}
	h2.run()
	w.failover("h2")
	h1.run()
	h1.waitStreaming("h2")
	if n := h1.stepsOf(t, plan.ActionRebuild); n != 0 {
		t.Errorf("%d copies were made", n)
	}
	if got := w.value("h1", "SELECT count(*) FROM pg_class WHERE relname = 'lost'"); got != "0" {
		t.Error("the old primary has kept what the new one does not have")
	}
	conf := filepath.Join(h1.cfg.DataDirectory, "postgresql.conf")
	if there, its := disk.Exists(conf), w.value("h1", "SHOW config_file") == conf; there != its {
		t.Errorf("a postgresql.conf in the data directory: %t; it is the server's: %t", there, its)
	}
}

// TestPrimaryHadMore checks that servers with a lower max_connections than the new primary become its
// standbys: the old primary after a rewind, and a running standby by following it.
func TestPrimaryHadMore(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 2}, "h1 h3")
	h1, h2, h3 := w.hosts["h1"], w.hosts["h2"], w.hosts["h3"]
	h1.waitLayoutSaved()
	w.exec("h2", "ALTER SYSTEM SET max_connections = 300")
	if err := h2.server.Restart(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	h2.run()
	h2.waitStreaming("h1")
	h3.waitStreaming("h1")
	const said = "h1: max_connections is 100, but 300 on h2"
	// Poll, because the limits of a server that responds late are not compared.
	h1.wait("warned", func(*cluster.Local) bool {
		return strings.Contains(strings.Join(h1.agent.Lacks(t.Context()), "\n"), said)
	})
	if lacks := h2.agent.Lacks(t.Context()); len(lacks) != 0 {
		t.Errorf("missing on the greater one: %q", lacks)
	}
	h1.killServer(t)
	w.failover("h2", "h3")
	w.exec("h2", "CREATE TABLE later ()")
	for _, h := range []*host{h1, h3} {
		h.waitTrue(hasLater)
		h.waitStreaming("h2")
		if got := w.value(h.name, "SHOW max_connections"); got != "300" {
			t.Errorf("%s has %s connections", h.name, got)
		}
	}
	if n := h1.stepsOf(t, plan.ActionRebuild); n != 0 {
		t.Errorf("%d copies were made", n)
	}
	h1.stop()
	if s := h1.agent.hostStartup(postmasterOf(t, h1.cfg.DataDirectory), nil); s == nil || len(s.Options) != 0 {
		t.Errorf("what the agent has added is taken for the host's: %+v", s)
	}
	if opts, err := os.ReadFile(filepath.Join(h1.cfg.DataDirectory, "postmaster.opts")); err != nil || strings.Contains(string(opts), "--max") {
		t.Errorf("pg_ctl restart would use %q, %v", opts, err)
	}
}

// TestNoCopyForItsConfiguration checks that a server is not rebuilt if its configuration prevents it from
// starting. The agent reports the server's error message and retries the start.
func TestNoCopyForItsConfiguration(t *testing.T) {
	h1 := newReplaced(t)
	conf := filepath.Join(h1.cfg.DataDirectory, "postgresql.conf")
	good, err := os.ReadFile(conf)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(conf, append(good, "work_memory = 1\n"...), 0o600); err != nil {
		t.Fatal(err)
	}
	taken, err := net.Listen("tcp", h1.server.Address())
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	h1.run()
	says := func(text string) {
		t.Helper()
		h1.wait("said", func(l *cluster.Local) bool {
			return l.Server == cluster.ServerStopped && strings.Contains(l.Trouble, text)
		})
	}
	says(`rewind: read the server's configuration: LOG:  unrecognized configuration parameter "work_memory"`)
	if err := os.WriteFile(conf, good, 0o600); err != nil {
		t.Fatal(err)
	}
	says("start server: the postmaster has exited; FATAL:  could not create any TCP/IP sockets")
	if err := taken.Close(); err != nil {
		t.Fatal(err)
	}
	h1.waitStreaming("h2")
	if n := h1.stepsOf(t, plan.ActionRebuild); n != 0 {
		t.Errorf("%d copies were made", n)
	}
}
