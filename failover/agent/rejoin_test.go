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

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestDivergedStandby: a standby has more log than the one that was promoted. It
// takes that back by itself and follows.
func TestDivergedStandby(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 2})
	w.hosts["h2"].waitStreaming("h1")
	h3 := w.hosts["h3"]
	h3.waitStreaming("h1")
	// h2 stops receiving; h3 goes on.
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
	w.failover("h2") // the leader cannot wait for h3: say its host was cut off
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

// until waits until a query of one boolean is true on the server.
func (h *host) waitTrue(sql string) {
	h.w.t.Helper()
	if !h.w.poll(func(ctx context.Context) bool {
		v, err := h.server.QueryValue(ctx, "postgres", sql)
		return err == nil && v == "t"
	}) {
		h.w.failTimeout("%s: %s\n%s", h.name, sql, h.logTail())
	}
}

// remembered waits until the agent has written down what it needs when its server
// is gone.
func (h *host) waitLayoutSaved() {
	h.w.t.Helper()
	h.wait("remembered", func(*cluster.Local) bool { return exists(filepath.Join(h.dir, "agent", "server.json")) })
}

// TestRewindInterrupted: a directory with the marker is only ever rebuilt.
func TestRewindInterrupted(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.waitLayoutSaved()
	h2.stop()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := killAll(ctx, h2.cfg.DataDirectory); err != nil {
		t.Fatal(err)
	}
	if err := h2.agent.files.mark(h2.cfg.DataDirectory, marker{}); err != nil {
		t.Fatal(err)
	}
	// A data_dir that is lost too does not hide it.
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

// newReplaced returns h1, whose place h2 has taken. It was killed, and its agent does not run yet.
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

// TestStoppedWhileRewinding: pgproxy is stopped before a rewind has changed anything. The host may start the server meanwhile, and
// it must not come up as a second primary.
func TestStoppedWhileRewinding(t *testing.T) {
	pgtest.Long(t)
	h1 := newReplaced(t)
	begun := filepath.Join(t.TempDir(), "begun")
	h1.replaceProgram(t, "pg_rewind", ": >"+begun+"\nexec sleep 1000\n")
	h1.run()
	if !h1.w.poll(func(context.Context) bool { return exists(begun) }) {
		h1.w.failTimeout("a rewind has begun")
	}
	h1.stop()
	if !exists(filepath.Join(h1.cfg.DataDirectory, "standby.signal")) {
		t.Error("it would come up as a primary")
	}
}

// replaceProgram has the agent of a host run a text for the shell in the place of one of PostgreSQL's programs.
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

// TestKilledBeforeSync: pgproxy is killed while pg_rewind or pg_basebackup has the disk write what it has copied. The host may start
// the server before pgproxy is back, and must not make it a second primary. It comes back with its own configuration.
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
	if !h1.w.poll(func(context.Context) bool { return exists(copied) }) {
		h1.w.failTimeout("the files are copied")
	}
	h1.stop() // it leaves all as it is
	port := fmt.Sprintf("-p %d", h1.server.Port)
	out, err := h1.server.Command(t.Context(), "pg_ctl", "start", "-D", h1.cfg.DataDirectory, "-o", port, "-l", h1.server.LogFile).CombinedOutput()
	if err == nil {
		t.Errorf("it comes up: %s", out)
		h1.killServer(t)
	}
	h1.cfg.BinDirectory = programs
	h1.run()
	h1.waitStreaming("h2")
	if n := h1.stepsOf(t, ActionRebuild); n != 1 {
		t.Errorf("%d copies were made, not one", n)
	}
}

// TestKilledWhileReplaying: as TestStoppedWhileRewinding, and pgproxy is killed while a crashed primary replays its log for the rewind.
func TestKilledWhileReplaying(t *testing.T) {
	pgtest.Long(t)
	h1 := newReplaced(t)
	replayed := filepath.Join(t.TempDir(), "replayed")
	postgres := filepath.Join(h1.cfg.BinDirectory, "postgres") + ` "$@"`
	h1.replaceProgram(t, "postgres", `case "$*" in --single*) `+postgres+" && : >"+replayed+" && exec sleep 1000 ;; esac\nexec "+postgres+"\n")
	h1.run()
	if !h1.w.poll(func(context.Context) bool { return exists(replayed) }) {
		h1.w.failTimeout("it has replayed its log")
	}
	if !exists(filepath.Join(h1.cfg.DataDirectory, "standby.signal")) {
		t.Error("it would come up as a primary")
	}
}

// TestStoppedAfterRewind: pgproxy is stopped when all is rewound and the server does not run yet. That needs no copy.
func TestStoppedAfterRewind(t *testing.T) {
	pgtest.Long(t)
	h1 := newReplaced(t)
	programs, begun := h1.cfg.BinDirectory, filepath.Join(t.TempDir(), "begun")
	h1.replaceProgram(t, "pg_ctl", ": >"+begun+"\nexec sleep 4\n") // for less than aliveWait
	h1.run()
	if !h1.w.poll(func(context.Context) bool { return exists(begun) }) {
		h1.w.failTimeout("it is started")
	}
	h1.stop()
	h1.cfg.BinDirectory = programs
	h1.run()
	h1.waitStreaming("h2")
	if n := h1.stepsOf(t, ActionRebuild); n != 0 {
		t.Errorf("%d copies were made", n)
	}
}

// TestFileOfRoot: what root has left in the data directory keeps the server neither from a rewind nor from a copy. It is named, since
// it would keep others from being copied.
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
	if lacks := strings.Join(h1.agent.Lacks(t.Context()), "\n"); !strings.Contains(lacks, "postgresql.conf.bak may not be read") {
		t.Errorf("missing: %q", lacks)
	}
	h1.w.recover("h1", false)
	if n := h1.stepsOf(t, ActionRebuild); n != 1 {
		t.Errorf("%d copies were made, not one", n)
	}
}

// TestRewindFromArchive: the old primary has removed log from before the fork that pg_rewind
// reads. It fetches that from the archive, and no copy is made, wherever postgresql.conf lies.
func TestRewindFromArchive(t *testing.T) {
	pgtest.Long(t)
	t.Run("initdb", func(t *testing.T) { rewindFromArchive(t, func(*host) {}) })
	t.Run("Debian", func(t *testing.T) { rewindFromArchive(t, func(h *host) { h.moveConfiguration(t) }) })
}

func rewindFromArchive(t *testing.T, prepare func(*host)) {
	archive := t.TempDir()
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{
		"archive_mode": "on", "archive_command": "cp %p " + archive + "/%f", "restore_command": "cp " + archive + "/%f %p",
		"jit_provider": "plpgsql", // which is none: what would be compiled fails
	}}, "none")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	for _, h := range []*host{h1, h2} {
		prepare(h)
		h.run()
	}
	h2.waitStreaming("h1")
	h1.waitLayoutSaved()
	h1.stop()
	w.exec("h1", "CHECKPOINT") // the last that both have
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
	if n := h1.stepsOf(t, ActionRebuild); n != 0 {
		t.Errorf("%d copies were made", n)
	}
	if got := w.value("h1", "SELECT count(*) FROM pg_class WHERE relname = 'lost'"); got != "0" {
		t.Error("the old primary has kept what the new one does not have")
	}
	conf := filepath.Join(h1.cfg.DataDirectory, "postgresql.conf")
	if there, its := exists(conf), w.value("h1", "SHOW config_file") == conf; there != its {
		t.Errorf("a postgresql.conf in the data directory: %t; it is the server's: %t", there, its)
	}
}

// TestPrimaryHadMore: a server with less max_connections than the new primary comes back as its standby, after a rewind,
// and one that runs follows it.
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
	const said = "h1: max_connections is 100, and 300 on h2"
	h1.wait("warned", func(*cluster.Local) bool { // a server that answers late is not compared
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
	if n := h1.stepsOf(t, ActionRebuild); n != 0 {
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

// TestNoCopyForItsConfiguration: what keeps a server from starting is not in its data. It is said in the server's words,
// and tried again.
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
	says(`rewind: read its configuration: LOG:  unrecognized configuration parameter "work_memory"`)
	if err := os.WriteFile(conf, good, 0o600); err != nil {
		t.Fatal(err)
	}
	says("start server: it has ended; FATAL:  could not create any TCP/IP sockets")
	if err := taken.Close(); err != nil {
		t.Fatal(err)
	}
	h1.waitStreaming("h2")
	if n := h1.stepsOf(t, ActionRebuild); n != 0 {
		t.Errorf("%d copies were made", n)
	}
}
