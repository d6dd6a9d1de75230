package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// recover requests a rebuild of a server, as an operator would, and waits for it to finish.
func (w *world) recover(name string, inPlace bool) {
	w.t.Helper()
	s := w.do(cluster.Command{Kind: cluster.KindRecover, Backend: name, InPlace: inPlace})
	w.awaitRebuilt(name, s.Backend(name).Recovery.ID)
}

func (w *world) awaitRebuilt(name string, id uint64) {
	w.t.Helper()
	h := w.hosts[name]
	h.wait("rebuilt", func(l *cluster.Local) bool { return l.Recovery == id && l.Rebuilt && l.Server == cluster.ServerStandby })
	h.waitStreaming(w.log.State().Primary)
	w.do(cluster.Command{Kind: cluster.KindRecovered, Backend: name})
	h.wait("clean", func(l *cluster.Local) bool {
		return l.Task == "" && l.Trouble == "" && !disk.Exists(h.cfg.DataDirectory+newSuffix) && !disk.Exists(h.cfg.DataDirectory+oldSuffix)
	})
}

// baseBackups returns how many base backups the servers have sent. It needs log_replication_commands.
func (w *world) baseBackups() (n int) {
	for _, h := range w.hosts {
		log, err := os.ReadFile(h.server.LogFile)
		if err != nil {
			w.t.Fatal(err)
		}
		n += strings.Count(string(log), "received replication command: BASE_BACKUP")
	}
	return n
}

// TestRebuildDeleted checks that a server is rebuilt with its saved configuration after its data directory
// was deleted. The primary must not treat the base backup as that standby, or commits would wait for the
// backup.
func TestRebuildDeleted(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"log_replication_commands": "on", "log_line_prefix": "%a: "}})
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.waitLayoutSaved()
	if err := h2.server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	// Stop the agent, which would otherwise restart the server.
	h2.stop()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := datadir.KillAll(ctx, h2.cfg.DataDirectory); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(h2.cfg.DataDirectory); err != nil {
		t.Fatal(err)
	}
	h2.run()
	l := h2.wait("missing", func(l *cluster.Local) bool { return l.Server == cluster.ServerMissing })
	if !strings.Contains(l.Trouble, "recover") {
		t.Errorf("trouble %q", l.Trouble)
	}
	w.recover("h2", false)
	if got := w.value("h2", "SHOW port"); got != fmt.Sprint(h2.server.Port) {
		t.Errorf("the port is %s", got)
	}
	if log := w.hosts["h1"].server.LogTail(1000); !strings.Contains(log, "pg_basebackup: LOG:  received replication command: BASE_BACKUP") {
		t.Errorf("no copy by its own name in the log:\n%s", log)
	}
}

// TestRebuildTablespace checks that a rebuild puts a tablespace and an external pg_wal into their own
// directories.
func TestRebuildTablespace(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h1")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	// Both servers share one file system here, so h2 must not replay the creation of h1's tablespace.
	if err := h2.server.Stop(t.Context(), pgtest.StopImmediate); err != nil {
		t.Fatal(err)
	}
	there, here := filepath.Join(filepath.Dir(h1.dir), `sp\ace=1`), filepath.Join(filepath.Dir(h2.dir), `sp\ace=2`)
	wal := filepath.Join(filepath.Dir(h2.dir), "wal")
	if err := os.Mkdir(there, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(filepath.Join(h2.cfg.DataDirectory, "pg_wal"), wal); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(wal, filepath.Join(h2.cfg.DataDirectory, "pg_wal")); err != nil {
		t.Fatal(err)
	}
	w.exec("h1", "CREATE TABLESPACE space LOCATION '"+there+"'")
	w.exec("h1", "CREATE TABLE in_space TABLESPACE space AS SELECT generate_series(1, 1000) AS n")
	h2.cfg.Tablespaces = map[string]string{there: here}
	s := w.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2"})
	h2.run()
	w.awaitRebuilt("h2", s.Backend("h2").Recovery.ID)
	if got := w.value("h2", "SELECT count(*) FROM in_space"); got != "1000" {
		t.Errorf("%s rows", got)
	}
	if got := w.value("h2", "SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 'space'"); got != here {
		t.Errorf("tablespace in %s, want %s", got, here)
	}
	if got, err := os.Readlink(filepath.Join(h2.cfg.DataDirectory, "pg_wal")); err != nil || got != wal {
		t.Errorf("pg_wal: %s, %v", got, err)
	}
	// Rebuild again now that the tablespace exists, and then rebuild in place.
	w.recover("h2", false)
	w.recover("h2", true)
	if got := w.value("h2", "SELECT count(*) FROM in_space"); got != "1000" {
		t.Errorf("%s rows", got)
	}
	left, err := filepath.Glob(filepath.Join(filepath.Dir(h2.dir), "*.pgproxy-*"))
	if err != nil || len(left) != 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}

// TestInPlaceOnDiskOfItsOwn checks an in-place rebuild with a tablespace that is a whole disk with an
// inaccessible lost+found. If lost+found is not empty, the rebuild must fail before it removes any data.
func TestInPlaceOnDiskOfItsOwn(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h1")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	// Both servers share one file system here, so h2 must not replay the creation of h1's tablespace.
	if err := h2.server.Stop(t.Context(), pgtest.StopImmediate); err != nil {
		t.Fatal(err)
	}
	there, here := filepath.Join(filepath.Dir(h1.dir), "space"), filepath.Join(filepath.Dir(h2.dir), "space")
	lost := filepath.Join(here, "lost+found")
	found := filepath.Join(lost, "#1")
	for _, d := range []string{there, found} {
		if err := os.MkdirAll(d, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	ofRoot := func(mode os.FileMode) {
		if err := os.Chmod(lost, mode); err != nil {
			t.Fatal(err)
		}
	}
	ofRoot(0)
	t.Cleanup(func() { _ = os.Chmod(lost, 0o700) })
	w.exec("h1", "CREATE TABLESPACE space LOCATION '"+there+"'")
	h2.cfg.Tablespaces = map[string]string{there: here}
	w.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2", InPlace: true})
	h2.run()
	l := h2.wait("refused", func(l *cluster.Local) bool { return strings.Contains(l.Trouble, "no data was removed") })
	if !disk.Exists(filepath.Join(h2.cfg.DataDirectory, "PG_VERSION")) {
		t.Error("the data is gone")
	}
	w.do(cluster.Command{Kind: cluster.KindRecoverFailed, Backend: "h2", Reason: l.Trouble})
	ofRoot(0o700)
	if err := os.Remove(found); err != nil {
		t.Fatal(err)
	}
	ofRoot(0)
	w.recover("h2", true)
}

// TestRebuildInterrupted interrupts the agent in each phase of a rebuild, as a kill would. It checks that the
// next agent finishes the work, and that the old server runs until the base backup is complete.
func TestRebuildInterrupted(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.waitLayoutSaved()
	data := h2.cfg.DataDirectory
	h2.stop()

	// A killed agent has left a partial base backup.
	half := data + newSuffix
	if err := os.MkdirAll(filepath.Join(half, "base"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := h2.agent.files.setSwap(&swap{Phase: swapCopying, Dirs: []string{data}}); err != nil {
		t.Fatal(err)
	}
	h2.run()
	h2.waitStreaming("h1") // the old server is untouched
	if disk.Exists(half) {
		t.Error("half a copy is left")
	}

	// The agent is killed before the renames, and the old server is then started again.
	w.recoverUntilCopied(h2)
	moving, err := h2.agent.files.swap()
	if err != nil || moving == nil {
		t.Fatalf("no rebuild is written down: %v", err)
	}
	moving.Phase = swapMoving
	if err := h2.agent.files.setSwap(moving); err != nil {
		t.Fatal(err)
	}
	if err := h2.agent.resumeRebuild(); err != nil {
		t.Fatal(err)
	}
	if disk.Exists(half) || disk.Exists(data+oldSuffix) || postmasterOf(t, data) == 0 {
		t.Error("the directory of a server that runs was moved")
	}
	w.do(cluster.Command{Kind: cluster.KindRecovered, Backend: "h2"})
	h2.run()
	h2.waitStreaming("h1")

	// The host restarts the old server just after it was stopped for the renames.
	w.recoverUntilCopied(h2)
	if err := h2.agent.moveIntoPlace(&swap{Recovery: w.log.State().Backend("h2").Recovery.ID, Phase: swapMoving, Dirs: []string{data}}); err != nil {
		t.Fatal(err)
	}
	if pid := postmasterOf(t, data+oldSuffix); pid != 0 {
		t.Errorf("the old server goes on as process %d", pid)
	}
	w.refuse.Store(false)
	h2.run()
	w.awaitRebuilt("h2", w.log.State().Backend("h2").Recovery.ID)

	w.interruptMove(h2)
	h2.run()
	w.awaitRebuilt("h2", w.log.State().Backend("h2").Recovery.ID)

	// The disk is mounted only after pgproxy has started.
	w.interruptMove(h2)
	unmounted := filepath.Join(filepath.Dir(data), "disk")
	if err := os.WriteFile(filepath.Join(half, "this copy"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := disk.Rename(half, unmounted); err != nil {
		t.Fatal(err)
	}
	h2.run()
	l := h2.wait("away", func(l *cluster.Local) bool { return strings.Contains(l.Trouble, "its disk may not be mounted") })
	w.refuse.Store(true) // until the operator has repeated the recover command
	if err := disk.Rename(unmounted, half); err != nil {
		t.Fatal(err)
	}
	w.do(cluster.Command{Kind: cluster.KindRecoverFailed, Backend: "h2", Reason: l.Trouble})
	ordered := w.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2"})
	id := ordered.Backend("h2").Recovery.ID
	h2.wait("told", func(l *cluster.Local) bool { return l.Recovery == id && l.Task == "" })
	w.refuse.Store(false)
	w.awaitRebuilt("h2", id)
	if !disk.Exists(filepath.Join(data, "this copy")) {
		t.Error("another copy was made")
	}
}

// interruptMove leaves a host as if pgproxy had been killed between the renames, so that the data directory
// does not exist.
func (w *world) interruptMove(h *host) {
	w.t.Helper()
	w.recoverUntilCopied(h)
	s, err := h.agent.files.swap()
	if err != nil || s == nil {
		w.t.Fatalf("no rebuild is written down: %v", err)
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), waitTimeout)
	defer cancel()
	data := h.cfg.DataDirectory
	if err := datadir.KillAll(ctx, data); err != nil {
		w.t.Fatal(err)
	}
	s.Phase = swapMoving
	if err := h.agent.files.setSwap(s); err != nil {
		w.t.Fatal(err)
	}
	if err := disk.Rename(data, data+oldSuffix); err != nil {
		w.t.Fatal(err)
	}
	w.refuse.Store(false)
}

// recoverUntilCopied runs a rebuild until the base backup is complete, withholds the leader's confirmation,
// and stops the agent at that point.
func (w *world) recoverUntilCopied(h *host) {
	w.t.Helper()
	w.refuse.Store(true)
	w.do(cluster.Command{Kind: cluster.KindRecover, Backend: h.name})
	h.waitCopied()
	if got := w.value(h.name, "SELECT pg_is_in_recovery()"); got != "t" {
		w.t.Error("the old server does not run while it is copied")
	}
	h.kill()
}

// waitCopied waits until a base backup is complete and is waiting for the leader's confirmation.
func (h *host) waitCopied() {
	h.w.t.Helper()
	h.wait("copied", func(*cluster.Local) bool {
		return disk.Exists(filepath.Join(h.cfg.DataDirectory+newSuffix, "standby.signal"))
	})
}

// recoverWithPendingBackup requests a rebuild while a complete base backup is waiting for confirmation, and
// then confirms it. It checks that no second backup is taken.
func (h *host) recoverWithPendingBackup() {
	h.w.t.Helper()
	h.waitCopied()
	ordered := h.w.do(cluster.Command{Kind: cluster.KindRecover, Backend: h.name})
	h.w.refuse.Store(false)
	h.w.awaitRebuilt(h.name, ordered.Backend(h.name).Recovery.ID)
	if n := h.stepsOf(h.w.t, plan.ActionRebuild); n != 1 {
		h.w.t.Errorf("%d copies were made, not one", n)
	}
}

// kill stops the agent and undoes its cleanup of the rebuild record, as if it had been killed.
func (h *host) kill() {
	h.w.t.Helper()
	saved, err := os.ReadFile(h.agent.files.path("rebuild.json"))
	if err != nil {
		h.w.t.Fatal(err)
	}
	h.stop()
	if err := os.WriteFile(h.agent.files.path("rebuild.json"), saved, 0o600); err != nil {
		h.w.t.Fatal(err)
	}
}

// TestRecoverWhileCopying checks that one base backup is enough if a rebuild is requested while the agent is
// already running one on its own.
func TestRecoverWhileCopying(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.waitLayoutSaved()
	h2.stop()
	h2.killServer(t)
	if err := disk.Write(filepath.Join(h2.cfg.DataDirectory, markerInData), nil); err != nil {
		t.Fatal(err)
	}
	// Withhold confirmation, or the rebuild might finish before the recover command.
	w.refuse.Store(true)
	h2.run()
	h2.recoverWithPendingBackup()
}

// TestPromotedWhileCopying checks that the only standby is promoted with its old data if the primary fails
// while an operator is rebuilding that standby.
func TestPromotedWhileCopying(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h1")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	begun := filepath.Join(t.TempDir(), "begun")
	h2.replaceProgram(t, "pg_basebackup", ": >"+begun+"\nexec sleep 1000\n")
	h2.run()
	h2.waitStreaming("h1")
	h2.waitLayoutSaved()
	w.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2"})
	await.True(t, "a copy has begun", func() bool { return disk.Exists(begun) })
	h1.stop()
	h1.killServer(t)
	w.failover("h2")
	if b := w.log.State().Backend("h2"); b.Recovery != nil || b.Rebuild || b.Role != cluster.RolePrimary {
		t.Errorf("the new primary is %+v", b)
	}
	h2.wait("nothing left to do", func(l *cluster.Local) bool { return l.Task == "" && l.Trouble == "" })
	if disk.Exists(h2.cfg.DataDirectory + newSuffix) {
		t.Error("what was copied is still there")
	}
}

// TestRecoverAgainWhileCopying repeats a recover command while the agent is retrying the first one. It checks
// that the running base backup satisfies both commands.
func TestRecoverAgainWhileCopying(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.waitLayoutSaved()
	w.refuse.Store(true)
	w.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2"})
	w.do(cluster.Command{Kind: cluster.KindRecoverFailed, Backend: "h2", Reason: "the source could not be reached"})
	h2.recoverWithPendingBackup()
}

// TestCopyWaitsForALeader checks that a complete base backup is not discarded because there is no leader for
// a long time.
func TestCopyWaitsForALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, state := time.Now(), &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}}}
		a := &Agent{deps: Deps{
			Backend: "h2", State: func() *cluster.State { return state },
			Bounds: func() Bounds { return Bounds{} },
			Confirm: func(context.Context, string) error {
				if time.Since(began) < time.Hour {
					return errors.New("no leader")
				}
				return nil
			},
		}}
		if err := a.awaitConfirmation(t.Context(), &task{step: plan.Step{Action: plan.ActionRebuild}, state: state}); err != nil {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

// TestLogAfterCopy checks that the primary retains the WAL that it writes between the end of a base backup
// and the stop of the old server. The old server receives that WAL, but the rebuilt server needs it too.
func TestLogAfterCopy(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{
		"min_wal_size": "32", "max_wal_size": "32", "hot_standby_feedback": "on", "log_replication_commands": "on",
	}})
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.waitLayoutSaved()
	w.refuse.Store(true)
	s := w.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2"})
	h2.waitCopied()
	// An xmin would stop VACUUM for as long as the copy takes.
	w.hosts["h1"].waitTrue("SELECT xmin IS NULL AND NOT active FROM pg_replication_slots WHERE slot_name = 'pgproxy_h2'")
	for range 3 {
		w.exec("h1", "SELECT pg_switch_wal(); CREATE TABLE IF NOT EXISTS t (n int); INSERT INTO t VALUES (1)")
		if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.exec("h1", "CHECKPOINT")
	}
	w.refuse.Store(false)
	w.awaitRebuilt("h2", s.Backend("h2").Recovery.ID)
	if n := w.baseBackups(); n != 1 {
		t.Errorf("the primary has sent %d base backups, want 1", n)
	}
}

// TestRebuildRefused checks that nothing is changed if no base backup can be made next to the old data, and
// that the report tells the operator what to do.
func TestRebuildRefused(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.waitLayoutSaved()
	parent := filepath.Dir(h2.cfg.DataDirectory)
	if err := os.Chmod(parent, 0o500); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Chmod(parent, 0o711) })
	const said = "h2: cannot create a base backup next to "
	if lacks := strings.Join(h2.agent.Lacks(t.Context()), "\n"); !strings.Contains(lacks, said) || !strings.Contains(lacks, "recover --in-place h2") {
		t.Errorf("missing: %q", lacks)
	}
	w.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2"})
	l := h2.wait("refused", func(l *cluster.Local) bool {
		return strings.Contains(l.Trouble, "recover --in-place h2") && l.Task == "" && l.Server == cluster.ServerStandby
	})
	if l.Rebuilt {
		t.Errorf("a rebuild without a place reports %+v", *l)
	}
	if !h2.streams("h1") {
		t.Error("the old standby was touched")
	}
	w.do(cluster.Command{Kind: cluster.KindRecoverFailed, Backend: "h2", Reason: l.Trouble})
	if err := os.Chmod(parent, 0o711); err != nil { // the server's socket is in this directory
		t.Fatal(err)
	}
	w.recover("h2", true)
}
