package agent

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// archiveWorld is a world whose servers archive into one directory. Its archive_command is as strict as
// PostgreSQL allows: the file must be in pg_wal and marked as ready, and must not be in the archive yet.
type archiveWorld struct {
	*world
	dir string
}

func newArchiveWorld(t *testing.T) archiveWorld {
	dir := t.TempDir()
	command := fmt.Sprintf("test ! -e %[1]s/outage -a ! -e $PWD.outage -a %%p = pg_wal/%%f -a -e pg_wal/archive_status/%%f.ready -a ! -e %[1]s/%%f && cp %%p %[1]s/%%f", dir)
	w := archiveWorld{newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"archive_mode": "on", "archive_command": command, "wal_keep_size": "0"}}), dir}
	w.hosts["h2"].waitStreaming("h1")
	w.exec("h1", "CREATE TABLE t (i int)")
	w.hosts["h2"].wait("the archive's position is known", func(*cluster.Local) bool {
		p, err := disk.ReadJSON[cluster.Archived](w.hosts["h2"].agent.files.path("archive_position.json"))
		return err == nil && p != nil && p.Timeline == 1
	})
	return w
}

// keptWALDir returns the directory in which the agent keeps unarchived WAL.
func (h *host) keptWALDir() string { return h.cfg.DataDirectory + ".pgproxy-archive" }

// switchWAL writes a row, switches to a new WAL segment, and returns the name of the finished segment.
func (w archiveWorld) switchWAL(server string) string {
	w.exec(server, "INSERT INTO t VALUES (1)")
	return w.value(server, "SELECT pg_walfile_name(pg_switch_wal())")
}

// setFile creates or removes a file whose presence makes archiving fail.
func (w archiveWorld) setFile(path string, there bool) {
	err := disk.Remove(path)
	if there {
		err = os.WriteFile(path, nil, 0o600)
	}
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w archiveWorld) outage(on bool) { w.setFile(filepath.Join(w.dir, "outage"), on) }

func (w archiveWorld) awaitArchived(h *host, names ...string) {
	w.t.Helper()
	h.wait(fmt.Sprint("the archive has ", names), func(*cluster.Local) bool {
		return !slices.ContainsFunc(names, func(name string) bool { return !disk.Exists(filepath.Join(w.dir, name)) })
	})
}

// loseH1 stops the primary h1 and its agent. It first waits until the standby has all WAL and has removed the
// segments that PostgreSQL itself does not need.
func (w archiveWorld) loseH1() {
	w.exec("h1", "CHECKPOINT")
	if err := w.cluster.WaitForCatchup(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	for range 2 {
		w.exec("h2", "CHECKPOINT")
		// Restart the agent to trigger housekeeping, which advances the slots.
		h2.stop()
		h2.run()
		h2.wait("its slots are kept up", func(*cluster.Local) bool { return h2.agent.problems.found.Load() != nil })
	}
	h1.stop()
	h1.killServer(w.t)
}

// TestNewPrimaryArchivesTheRest checks that a new primary archives the segments that the failed primary left
// unarchived. The old primary archived one more segment at the last moment, and the archive rejects that
// duplicate. The duplicate must not block other files, and is kept until the old primary returns and reports
// it as archived.
func TestNewPrimaryArchivesTheRest(t *testing.T) {
	w := newArchiveWorld(t)
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	w.outage(true)
	names := []string{w.switchWAL("h1"), w.switchWAL("h1"), w.switchWAL("h1")}
	w.loseH1()
	status := filepath.Join(h1.agent.server.WALDir(), "archive_status", names[0])
	err := disk.Copy(filepath.Join(h1.agent.server.WALDir(), names[0]), filepath.Join(w.dir, names[0]))
	if err = errors.Join(err, os.Rename(status+".ready", status+".done")); err != nil {
		t.Fatal(err)
	}
	w.outage(false)
	w.failover("h2")
	w.awaitArchived(h2, append(names, w.value("h2", "SELECT pg_walfile_name(pg_current_wal_lsn())"))...)
	l := h2.wait("the refused file is kept", func(*cluster.Local) bool { return disk.Exists(filepath.Join(h2.keptWALDir(), names[0])) })
	if refused := datadir.ParseWALFile(names[0], h2.agent.server.Layout().Segment).Start; l.Archived.To > refused || len(l.Problems) > 0 {
		t.Errorf("%s is not known to be archived, and the agent reports %+v and %+v", names[0], *l.Archived, l.Problems)
	}
	h1.run()
	for _, h := range w.hosts {
		h.wait("no WAL is kept", func(l *cluster.Local) bool {
			return l.Archived != nil && l.Archived.To >= w.log.State().History[0].End&^(1<<24-1) && !disk.Exists(h.keptWALDir())
		})
	}
}

// TestOldPrimaryFillsTheHole promotes a standby that no longer has some unarchived WAL. It checks that the
// hole is reported until the old primary has archived that WAL, and that no WAL past the fork is archived.
func TestOldPrimaryFillsTheHole(t *testing.T) {
	pgtest.Long(t)
	w := newArchiveWorld(t)
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	w.outage(true)
	lacked := w.switchWAL("h1")
	w.switchWAL("h1")
	w.exec("h1", "CHECKPOINT")
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	h2.stop()
	w.exec("h2", "CHECKPOINT")
	w.exec("h2", "ALTER SYSTEM SET primary_conninfo = ''")
	w.exec("h2", "SELECT pg_reload_conf()")
	h2.waitTrue("SELECT NOT EXISTS (SELECT FROM pg_stat_wal_receiver)")
	w.setFile(filepath.Join(h2.cfg.DataDirectory, "pg_wal", lacked), false)
	discarded := []string{w.switchWAL("h1"), w.switchWAL("h1")}
	// Detach h2, so that it does not resume streaming.
	w.do(cluster.Command{Kind: cluster.KindDetach, Backend: "h2"})
	h1.stop()
	h1.killServer(t)
	w.do(cluster.Command{Kind: cluster.KindAttach, Backend: "h2"})
	w.outage(false)
	h2.run()
	w.failover("h2")
	h2.wait("the hole", func(l *cluster.Local) bool { return strings.Contains(problem(l, cluster.ProblemArchiveHole), lacked) })
	h1.run()
	w.awaitArchived(h1, lacked)
	h2.wait("the hole is filled", func(l *cluster.Local) bool { return problem(l, cluster.ProblemArchiveHole) == "" })
	h1.wait("no WAL is kept", func(*cluster.Local) bool { return !disk.Exists(h1.keptWALDir()) })

	// pg_rewind has left the segment with the fork in pg_wal. A checkpoint on a primary would archive it.
	h1.waitStreaming("h2")
	w.do(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h1", Status: cluster.StatusUp})
	w.do(cluster.Command{Kind: cluster.KindSetRole, Backend: "h1", Role: cluster.RoleStandby})
	w.stopFor("h1")
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h1"})
	w.adopt("h1")
	h2.waitStreaming("h1")
	h1.wait("the old segments are removed", func(*cluster.Local) bool {
		w.switchWAL("h1")
		w.exec("h1", "CHECKPOINT")
		return !disk.Exists(filepath.Join(h1.cfg.DataDirectory, "pg_wal", discarded[0]))
	})
	for _, name := range discarded {
		if disk.Exists(filepath.Join(w.dir, name)) {
			t.Errorf("%s is past the fork, and is in the archive", name)
		}
	}
}

// TestFencedPrimaryArchivesLater checks that a fence does not archive the last segment, which may contain WAL
// past a fork. The server archives that segment when it is the primary again.
func TestFencedPrimaryArchivesLater(t *testing.T) {
	pgtest.Long(t)
	w := newArchiveWorld(t)
	h1 := w.hosts["h1"]
	h1.wait("archive_mode is known", func(*cluster.Local) bool { return disk.Exists(h1.agent.files.path("archive_position.json")) })
	h1.waitLayoutSaved()
	w.exec("h1", "INSERT INTO t VALUES (1)")
	last := w.value("h1", "SELECT pg_walfile_name(pg_current_wal_lsn())")
	w.alone.Store(true)
	h1.wait("fenced", func(l *cluster.Local) bool { return l.Fenced && l.Server == cluster.ServerStandby && l.Task == "" })
	if disk.Exists(filepath.Join(w.dir, last)) {
		t.Errorf("the fence has archived %s", last)
	}
	w.alone.Store(false)
	h1.wait("the primary again", func(l *cluster.Local) bool { return l.Server == cluster.ServerPrimary && l.Task == "" })
	w.awaitArchived(h1, last, w.switchWAL("h1"))
}

// TestSwitchoverArchivesNothingTwice checks that no segment is archived twice if a switchover happens just
// after the primary has archived several.
func TestSwitchoverArchivesNothingTwice(t *testing.T) {
	pgtest.Long(t)
	w := newArchiveWorld(t)
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	names := []string{w.switchWAL("h1"), w.switchWAL("h1"), w.switchWAL("h1")}
	end := w.stopFor("h2").End
	h2.wait("it has all WAL", func(l *cluster.Local) bool { return l.End >= end })
	h1.wait("its archiver has ended", func(*cluster.Local) bool { return !h1.hasProcesses() })
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	w.adopt("h2")
	h2.wait("it has taken over the archive", func(l *cluster.Local) bool { return l.Archived != nil && l.Archived.Timeline == 2 })
	w.awaitArchived(h2, append(names, w.switchWAL("h2"))...)
	if n := w.value("h2", "SELECT failed_count FROM pg_stat_archiver"); n != "0" {
		t.Errorf("the archive has refused %s files", n)
	}
}

// TestSwitchoverNeedsNoArchive checks that a switchover succeeds while restore_command hangs.
func TestSwitchoverNeedsNoArchive(t *testing.T) {
	pgtest.Long(t)
	if binaries(t).Major < 14 {
		t.Log("restore_command needs a restart before version 14, so the switchover waits for it")
		return
	}
	hangs := filepath.Join(t.TempDir(), "hangs")
	command := fmt.Sprintf("test -e %[1]s && { test %%p = pg_wal/pgproxy_fetched || touch %[1]s.asked; sleep 600; }; false", hangs)
	w := archiveWorld{world: newWorld(t, pgtest.Options{Standbys: 2, Settings: map[string]string{"restore_command": command}})}
	w.hosts["h2"].waitStreaming("h1")
	w.hosts["h3"].waitStreaming("h1")
	w.setFile(hangs, true)
	w.stopFor("h2")
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	w.adopt("h2")
	for _, h := range w.hosts {
		if h.name != "h2" {
			h.waitStreaming("h2")
		}
		h.waitTrue("SELECT current_setting('restore_command') <> ''")
	}
	if disk.Exists(hangs + ".asked") {
		t.Error("a server has asked the archive")
	}
}

// TestNeedlessOverridesAreRemoved checks that the agents remove the empty recovery targets that earlier
// releases wrote to postgresql.auto.conf.
func TestNeedlessOverridesAreRemoved(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "none")
	for _, h := range w.hosts {
		conf, err := os.OpenFile(filepath.Join(h.cfg.DataDirectory, "postgresql.conf"), os.O_APPEND|os.O_WRONLY, 0)
		if err == nil {
			_, err = conf.WriteString("recovery_target_name = 'restored'\n")
			conf.Close()
		}
		if err == nil {
			err = assemble(h.cfg, Deps{}, "").server.AutoConf.Write(h.cfg.DataDirectory, neutralTargets)
		}
		if err != nil {
			t.Fatal(err)
		}
		h.run()
	}
	const overrides = "SELECT coalesce(string_agg(name, ' '), '') = '%s' FROM pg_file_settings WHERE name LIKE 'recovery_target%%' AND sourcefile LIKE '%%auto.conf'"
	w.hosts["h1"].waitTrue(fmt.Sprintf(overrides, ""))
	w.hosts["h2"].waitTrue(fmt.Sprintf(overrides, "recovery_target_name"))
}
