package agent

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// backedUp is a world whose servers archive to a pgBackRest repository. The rebuild command of h2 runs the shell
// commands that setCommand has written last.
type backedUp struct {
	*world
	dir    string
	h1, h2 *host
}

func newBackedUp(t *testing.T, standbys int) *backedUp {
	pgtest.Long(t)
	if _, err := exec.LookPath("pgbackrest"); err != nil {
		t.Fatalf("%v; run scripts/install-deps.sh failover", err)
	}
	b := &backedUp{dir: t.TempDir()}
	b.write("pgbackrest.conf", fmt.Sprintf("[global]\nrepo1-path=%s/repo\nlock-path=%[1]s/lock\nspool-path=%[1]s/spool\nlog-level-file=off\n"+
		"repo1-retention-full=9\nrepo1-bundle=y\ncompress-type=lz4\nstart-fast=y\n", b.dir), t)
	b.world = newWorld(t, pgtest.Options{Standbys: standbys, Settings: map[string]string{
		"archive_mode": "on", "archive_command": b.tool("main", "$PWD") + " archive-push %p", "restore_command": b.tool("main", "$PWD") + " archive-get %f %p",
		"log_replication_commands": "on", "wal_keep_size": "0",
	}}, "none")
	b.h1, b.h2 = b.hosts["h1"], b.hosts["h2"]
	b.h2.cfg.RebuildCommand = []string{"/bin/sh", "-e", filepath.Join(b.dir, "command")}
	b.setCommand(b.restore("main"))
	b.backUp(b.h1.server, "main", "stanza-create")
	b.exec("h1", "CREATE TABLE rows (id int PRIMARY KEY, n int, pad text); INSERT INTO rows SELECT i, 0, 'x' FROM generate_series(1, 10000) i")
	for _, h := range b.hosts {
		h.run()
	}
	b.h2.waitStreaming("h1")
	b.h2.waitLayoutSaved()
	return b
}

func (b *backedUp) write(name, text string, t *testing.T) {
	t.Helper()
	if err := disk.Write(filepath.Join(b.dir, name), []byte(text)); err != nil {
		t.Fatal(err)
	}
}

func (b *backedUp) tool(stanza, dataDir string) string {
	return fmt.Sprintf("pgbackrest --config=%s/pgbackrest.conf --stanza=%s --pg1-path=%s", b.dir, stanza, dataDir)
}

// restore returns a rebuild command. Unlike the manual's, it leaves pgBackRest's default of recovery.signal.
func (b *backedUp) restore(stanza string) string {
	return b.tool(stanza, "$PGDATA") + " --delta restore"
}

// setCommand sets the rebuild command. Each run adds its process ID to the result of runs.
func (b *backedUp) setCommand(script string) {
	b.write("runs", "", b.t)
	b.write("command", "cd "+b.dir+"; echo $$ >>runs\n"+script+"\n", b.t)
}

func (b *backedUp) runs() []string {
	text, _ := os.ReadFile(filepath.Join(b.dir, "runs"))
	return strings.Fields(string(text))
}

func (b *backedUp) shell(script string) {
	b.t.Helper()
	if out, err := exec.CommandContext(b.t.Context(), "sh", "-ec", script).CombinedOutput(); err != nil {
		b.t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

func (b *backedUp) backUp(s *pgtest.Server, stanza, command string) {
	b.t.Helper()
	b.shell(fmt.Sprintf("%s --pg1-port=%d --pg1-socket-path=%s %s", b.tool(stanza, s.DataDir), s.Port, s.SocketDir, command))
}

// change updates, deletes and adds rows, and leaves their WAL only in the archive.
func (b *backedUp) change() {
	primary := b.log.State().Primary
	b.exec(primary, "UPDATE rows SET n = n + 1 WHERE id <= 5000; DELETE FROM rows WHERE id = (SELECT min(id) FROM rows); INSERT INTO rows SELECT max(id) + 1, 0 FROM rows")
	file := b.value(primary, "SELECT pg_walfile_name(pg_switch_wal())")
	b.hosts[primary].waitTrue("SELECT NOT EXISTS (SELECT FROM pg_ls_archive_statusdir() WHERE name = '" + file + ".ready')")
}

func (b *backedUp) request(inPlace bool) {
	b.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2", InPlace: inPlace})
}

// finish acts as the leader until h2 is rebuilt, and compares it with the primary. It returns the reason for which
// the agent has asked for pg_basebackup, if it has.
func (b *backedUp) finish() (fallback string) {
	b.t.Helper()
	// Restoring gigabytes can take longer than host.wait allows.
	await.True(b.t, "h2 is rebuilt", func() bool {
		l, r := b.h2.agent.Inspect(b.t.Context()), b.log.State().Backend("h2").Recovery
		if l.Server == cluster.ServerPrimary || l.Timeline > b.log.State().Timeline {
			b.t.Fatalf("the report is %+v, want a server that has never been promoted", *l)
		}
		if l.Recovery == r.ID && l.WantsRebuild != "" && !r.FromPrimary {
			fallback = l.WantsRebuild
			b.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2", InPlace: r.InPlace, FromPrimary: true})
		}
		return l.Recovery == r.ID && l.Rebuilt && !l.Replaying
	}, await.Every(100*time.Millisecond))
	b.awaitRebuilt("h2", b.log.State().Backend("h2").Recovery.ID)
	primary := b.log.State().Primary
	b.h2.waitTrue("SELECT pg_last_wal_replay_lsn() >= '" + b.value(primary, "SELECT pg_current_wal_flush_lsn()") + "'")
	for _, scans := range []string{"SET enable_indexscan = off", "SET enable_seqscan = off"} {
		sql := scans + "; SET enable_bitmapscan = off; SELECT concat(count(*), ' ', sum(hashtext(concat(id, ' ', n, ' ', pad)))) FROM rows WHERE id > 0"
		if got, want := b.value("h2", sql), b.value(primary, sql); got != want {
			b.t.Errorf("%s = %s on the rebuilt server, want %s", sql, got, want)
		}
	}
	if got := b.value("h2", "SHOW port"); got != strconv.Itoa(b.h2.server.Port) {
		b.t.Errorf("the port is %s, want the host's own, %d", got, b.h2.server.Port)
	}
	return fallback
}

func (b *backedUp) finishWithoutCopy() {
	b.t.Helper()
	if fallback := b.finish(); fallback != "" || b.baseBackups() != 0 {
		b.t.Fatalf("the fallback is %q, and %d base backups were sent; want neither", fallback, b.baseBackups())
	}
}

// TestRebuildCommandLarge restores 2 GB, in a table of two segments.
func TestRebuildCommandLarge(t *testing.T) {
	b := newBackedUp(t, 1)
	// Mostly empty pages make the table large with little WAL.
	b.exec("h1", "ALTER TABLE rows SET (fillfactor = 10); INSERT INTO rows SELECT i, 0, repeat(md5(i::text), 15) FROM generate_series(10001, 275000) i")
	if got := b.value("h1", "SELECT pg_relation_size('rows') > 2e9"); got != "t" {
		t.Fatalf("the table has %s bytes, want 2 GB", b.value("h1", "SELECT pg_relation_size('rows')"))
	}
	b.backUp(b.h1.server, "main", "backup")
	b.exec("h1", "UPDATE rows SET n = 7 WHERE id % 100 = 0")
	b.change()
	b.request(false)
	b.finishWithoutCopy()
}

// TestRebuildCommandLayouts rebuilds next to the old data and in place, with pg_wal as a directory and as a link.
func TestRebuildCommandLayouts(t *testing.T) {
	b := newBackedUp(t, 1)
	b.backUp(b.h1.server, "main", "backup")
	link, wal := filepath.Join(b.h2.cfg.DataDirectory, "pg_wal"), filepath.Join(filepath.Dir(b.h2.dir), "wal")
	b.change()
	b.request(true)
	b.finishWithoutCopy()

	b.h2.stop()
	b.shell(fmt.Sprintf("%s/pg_ctl -D %s stop; mv %s %s; ln -s %[4]s %[3]s", b.h2.cfg.BinDirectory, b.h2.cfg.DataDirectory, link, wal))
	b.h2.run()
	b.h2.waitStreaming("h1")
	for _, inPlace := range []bool{false, true} {
		b.change()
		b.request(inPlace)
		b.finishWithoutCopy()
		if got, err := os.Readlink(link); got != wal {
			t.Errorf("in place = %t: pg_wal leads to %q (%v), want %s", inPlace, got, err, wal)
		}
	}

	// A delta restore by hand needs no start by hand.
	b.do(cluster.Command{Kind: cluster.KindDetach, Backend: "h2"})
	b.shell(fmt.Sprintf(`PGDATA=%s; %s/pg_ctl -D $PGDATA stop; %s --delta --type=standby --link-map=pg_wal=%s restore; cp -r %s/agent/configuration/. $PGDATA`,
		b.h2.cfg.DataDirectory, b.h2.cfg.BinDirectory, b.tool("main", "$PGDATA"), wal, b.h2.dir))
	b.h2.wait("stopped", func(l *cluster.Local) bool { return l.Server == cluster.ServerStopped })
	b.do(cluster.Command{Kind: cluster.KindAttach, Backend: "h2"})
	b.h2.waitStreaming("h1")

	// The backup's group access applies to the linked directory too.
	b.setCommand(b.restore("main") + "; chmod -R g+rX $PGDATA")
	b.request(false)
	b.finishWithoutCopy()
	if info, err := os.Stat(filepath.Join(wal, "archive_status")); err != nil || info.Mode().Perm() != 0o750 {
		t.Errorf("archive_status is %+v (%v), want the mode 0750", info, err)
	}

	b.setCommand("true")
	b.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2", FromPrimary: true})
	if b.finish(); len(b.runs()) != 0 || b.baseBackups() != 1 {
		t.Errorf("from the primary: %d runs of the command and %d base backups, want 0 and 1", len(b.runs()), b.baseBackups())
	}
}

// TestRebuildCommandInterrupted ends the command, the agent and the primary in turn.
func TestRebuildCommandInterrupted(t *testing.T) {
	b := newBackedUp(t, 2)
	b.hosts["h3"].waitStreaming("h1")
	b.backUp(b.h1.server, "main", "backup")
	b.change()
	// Each run but the first must find the files of its predecessor.
	b.setCommand(`[ $(wc -l <runs) = 1 ] || [ -e $PGDATA/PG_VERSION ] || touch emptied
		` + b.restore("main") + `; touch restored.$$; until [ -e proceed ]; do sleep 0.1; done`)
	restored := func(run int) int {
		await.True(t, fmt.Sprintf("run %d has restored the backup", run), func() bool {
			runs := b.runs()
			return len(runs) >= run && disk.Exists(filepath.Join(b.dir, "restored."+runs[run-1]))
		})
		pid, _ := strconv.Atoi(b.runs()[run-1])
		return pid
	}
	b.request(false)
	if err := syscall.Kill(restored(1), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	second := restored(2)
	if got := b.h2.agent.Local().Task; got != cluster.TaskRestore {
		t.Errorf("the task is %q, want %s", got, cluster.TaskRestore)
	}
	b.h2.stop()
	if err := syscall.Kill(second, 0); err == nil {
		t.Error("the command has outlived the agent")
	}
	b.h2.run()
	restored(3)
	if err := b.h1.server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.failover("h3", "h2")
	b.change()
	b.write("proceed", "", t)
	b.finishWithoutCopy()
	if emptied := disk.Exists(filepath.Join(b.dir, "emptied")); emptied || len(b.runs()) != 3 {
		t.Errorf("the command ran %d times, and found an empty directory again = %t; want 3 and false", len(b.runs()), emptied)
	}
}

// TestRebuildCommandAfterSwitchover checks that the restored server has its restore_command, although a switchover has
// emptied that of the old one.
func TestRebuildCommandAfterSwitchover(t *testing.T) {
	b := newBackedUp(t, 2)
	b.hosts["h3"].waitStreaming("h1")
	b.backUp(b.h1.server, "main", "backup")
	b.setCommand(b.restore("main") + "; until [ -e proceed ]; do sleep 0.1; done")
	b.request(false)
	b.h2.wait("restoring", func(l *cluster.Local) bool { return l.Task == cluster.TaskRestore })
	stopped := b.stopFor("h3")
	b.hosts["h3"].wait("caught up", func(l *cluster.Local) bool { return l.End >= stopped.End })
	b.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h3"})
	b.adopt("h3")
	b.write("proceed", "", t)
	b.finishWithoutCopy()
	if log := b.h2.server.LogTail(1000); !strings.Contains(log[strings.LastIndex(log, "starting PostgreSQL")+1:], "restored log file") {
		t.Errorf("the restored server has not read the archive:\n%s", log)
	}
}

// TestRebuildCommandLeavesRewind checks that an agent with a command asks for no rebuild while it rewinds its server.
func TestRebuildCommandLeavesRewind(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h2")
	h1, proceed := w.hosts["h1"], filepath.Join(t.TempDir(), "proceed")
	w.hosts["h2"].waitStreaming("h1")
	if err := h1.server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.failover("h2")
	h1.cfg.RebuildCommand = []string{"/bin/false"}
	h1.replaceProgram(t, "pg_rewind", `case "$*" in *--dry-run*) ;; *) until [ -e `+proceed+" ]; do sleep 0.1; done ;; esac\nexec "+
		filepath.Join(h1.cfg.BinDirectory, "pg_rewind")+` "$@"`+"\n")
	h1.run()
	if l := h1.wait("rewinding", func(l *cluster.Local) bool { return l.Marker }); l.WantsRebuild != "" {
		t.Errorf("the agent asks for a rebuild because %q, want no request", l.WantsRebuild)
	}
	if err := disk.Mark(proceed); err != nil {
		t.Fatal(err)
	}
	h1.waitStreaming("h2")
}

// TestRebuildCommandUnusable checks that pg_basebackup replaces each result that cannot become a standby.
func TestRebuildCommandUnusable(t *testing.T) {
	b := newBackedUp(t, 2)
	b.backUp(b.h1.server, "main", "backup")
	other := pgtest.StartCluster(t, pgtest.Options{Fresh: true, Settings: map[string]string{
		"archive_mode": "on", "archive_command": b.tool("other", "$PWD") + " archive-push %p",
	}}).Primary()
	b.backUp(other, "other", "stanza-create")
	b.backUp(other, "other", "backup")
	expect := func(name, script, want string, runs int) {
		t.Helper()
		b.setCommand(script)
		before := b.baseBackups()
		b.request(false)
		if got := b.finish(); !strings.Contains(got, want) || len(b.runs()) != runs || b.baseBackups() != before+1 {
			t.Errorf("%s: the fallback is %q after %d runs, with %d base backups; want %q, %d and 1", name, got, len(b.runs()), b.baseBackups()-before, want, runs)
		}
	}
	main := b.restore("main")
	expect("true", "/bin/true", "it is no data directory", 1)
	expect("false", "/bin/false", "has failed 3 times: exit status 1", 3)
	expect("another cluster", b.restore("other"), "it has the system identifier", 1)
	expect("before an upgrade", main+"; echo 12 >$PGDATA/PG_VERSION", "it has PostgreSQL 12", 1)
	expect("no label", main+"; rm $PGDATA/backup_label", "no valid backup_label", 1)
	b.do(cluster.Command{Kind: cluster.KindTrouble, Backend: "h1", Problem: cluster.ProblemArchiveFails, Reason: "a file"})
	expect("archive problem", main, "during the problem archive_fails", 0)
	b.do(cluster.Command{Kind: cluster.KindTrouble, Backend: "h1", Problem: cluster.ProblemArchiveFails, Off: true})
	b.exec("h2", "ALTER SYSTEM SET restore_command = ''")
	expect("no restore_command", main, noRestoreCommandText, 0)
	b.exec("h2", "ALTER SYSTEM RESET restore_command")
	b.exec("h2", "SELECT pg_reload_conf()")

	// The standbys miss the last backup of h1, so the failover abandons its branch.
	b.hosts["h3"].waitStreaming("h1")
	b.h1.stop()
	s := b.do(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Failover, Backend: "h1"})
	b.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseDetach})
	for _, name := range []string{"h2", "h3"} {
		b.hosts[name].wait("detached", func(l *cluster.Local) bool { return l.Operation == s.Operation.ID && l.Detached })
	}
	b.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h3"})
	b.adopt("h3")
	b.h2.waitStreaming("h3")
	b.exec("h1", "DELETE FROM rows")
	b.backUp(b.h1.server, "main", "--type=full backup")
	for range 3 { // h3 passes the position of that backup
		b.change()
	}
	expect("abandoned branch", main, "on timeline 1, which is not in the cluster's history", 1)
}

// TestRebuildCommandWithHole checks that a restored server does not count as rebuilt while WAL is missing, and that the
// old data outlasts the fallback.
func TestRebuildCommandWithHole(t *testing.T) {
	b := newBackedUp(t, 1)
	b.backUp(b.h1.server, "main", "backup")
	b.change()
	b.exec("h1", "UPDATE rows SET n = -1")
	hole := b.value("h1", "SELECT pg_walfile_name(pg_switch_wal())")
	await.True(t, "the primary has removed "+hole, func() bool {
		b.change()
		b.exec("h1", "CHECKPOINT")
		return !disk.Exists(filepath.Join(b.h1.cfg.DataDirectory, "pg_wal", hole))
	}, await.Every(2*time.Second))
	b.shell("rm " + b.dir + "/repo/archive/main/*/*/" + hole + "*")
	b.h2.stop()
	b.h2.stallTimeout = 10 * time.Second
	b.h2.run()
	data := b.h2.cfg.DataDirectory
	old, err := os.Stat(data)
	if err != nil {
		t.Fatal(err)
	}
	b.request(false)
	b.h2.wait("replaying", func(l *cluster.Local) bool {
		return l.Server == cluster.ServerStandby && l.Replaying && l.Task == cluster.TaskReplay && l.Progress > 0 && l.Progress < 1
	})
	l := b.h2.wait("stalled", func(l *cluster.Local) bool { return l.WantsRebuild != "" })
	if !strings.Contains(l.WantsRebuild, "has stood still") {
		t.Errorf("the agent asks for pg_basebackup because %q, want a standstill", l.WantsRebuild)
	}
	b.h2.stop()
	b.h2.replaceProgram(t, "pg_basebackup", filepath.Join(b.h2.cfg.BinDirectory, "pg_basebackup")+` "$@" || exit
		cd `+b.dir+"; touch copied; until [ -e proceed ]; do sleep 0.1; done\n")
	b.h2.run()
	b.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2", FromPrimary: true})
	await.True(t, "pg_basebackup has copied", func() bool { return disk.Exists(filepath.Join(b.dir, "copied")) })
	if kept, err := os.Stat(data + oldSuffix); err != nil || !os.SameFile(kept, old) || disk.Exists(data) {
		t.Errorf("the old directory: %v; the restored one exists = %t; want only the old one", err, disk.Exists(data))
	}
	b.write("proceed", "", t)
	b.finish()
}
