package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// newRestoringWorld returns a world whose servers read the archive. The file "outage" makes it look empty, and the file
// "full" makes it refuse new files.
func newRestoringWorld(t *testing.T, standbys int) archiveWorld {
	pgtest.Long(t)
	dir := t.TempDir()
	w := archiveWorld{newWorld(t, pgtest.Options{Standbys: standbys, Settings: map[string]string{
		"archive_mode":    "on",
		"archive_command": fmt.Sprintf("test ! -e %s/full -a ! -e %[1]s/%%f && cp %%p %[1]s/new && mv %[1]s/new %[1]s/%%f", dir),
		"restore_command": fmt.Sprintf("test ! -e %s/outage && cp %[1]s/%%f %%p", dir),
	}}), dir}
	for _, s := range w.cluster.Standbys() {
		w.hosts[s.Name].waitStreaming("h1")
	}
	w.exec("h1", "CREATE TABLE t (i int)")
	w.awaitArchived(w.hosts["h1"], w.switchWAL("h1"))
	return w
}

// foreignHistory forks beyond the WAL of every server, so each standby that finds it follows it.
const foreignHistory = "1\t1/0\ta restored copy\n"

func historyIn(dir string, timeline int) string {
	return filepath.Join(dir, fmt.Sprintf("%08X.history", timeline))
}

func (w archiveWorld) archiveForeign(timeline int) {
	if err := disk.Write(historyIn(w.dir, timeline), []byte(foreignHistory)); err != nil {
		w.t.Fatal(err)
	}
}

func (h *host) awaitForeign(n int) {
	h.w.t.Helper()
	h.wait(fmt.Sprint(n, " foreign timelines"), func(l *cluster.Local) bool {
		h.agent.timelines.Refresh(h.w.t.Context())
		return len(l.ForeignTimelines) == n
	})
}

// awaitFollows waits until the standby replays a new commit of the primary.
func (w *world) awaitFollows(standby string) {
	w.t.Helper()
	primary := w.log.State().Primary
	w.hosts[standby].waitStreaming(primary)
	w.exec(primary, "INSERT INTO t VALUES (1)")
	w.hosts[standby].waitTrue("SELECT count(*) = " + w.value(primary, "SELECT count(*) FROM t") + " FROM t")
}

// TestPromotionSkipsForeignTimelines promotes a standby that knows two foreign timelines only from another agent, while
// the archive accepts no file. The old primary is rewound, and a standby returns that has missed everything.
func TestPromotionSkipsForeignTimelines(t *testing.T) {
	w := newRestoringWorld(t, 2)
	h1, h2, h3 := w.hosts["h1"], w.hosts["h2"], w.hosts["h3"]
	h2.stop()
	w.exec("h2", "ALTER SYSTEM SET restore_command = ''")
	h2.killServer(t)
	h2.run()
	w.awaitFollows("h2")
	h3.stop()
	h3.killServer(t)
	w.archiveForeign(2)
	w.archiveForeign(3)
	h1.awaitForeign(2)
	h2.wait("the timelines are recorded", func(*cluster.Local) bool { return disk.Exists(h2.agent.files.path("foreign_timelines.json")) })
	h1.stop()
	h1.killServer(t)
	h2.stop()
	h2.run()
	w.setFile(filepath.Join(w.dir, "full"), true)
	w.skipped = 2
	w.failover("h2")
	h1.run()
	h3.run()
	w.awaitFollows("h1")
	w.awaitFollows("h3")
	w.setFile(filepath.Join(w.dir, "full"), false)
	w.awaitArchived(h2, "00000004.history", w.switchWAL("h2"))
	for name, h := range w.hosts {
		h.awaitForeign(0)
		h.waitTrue("SELECT current_setting('restore_command') !~ 'history' OR current_setting('server_version_num')::int < 140000")
		for _, timeline := range []int{2, 3} {
			if got, err := os.ReadFile(historyIn(h.agent.server.WALDir(), timeline)); string(got) != foreignHistory {
				t.Errorf("%s has the history %q (%v) for timeline %d, want the archive's, %q", name, got, err, timeline, foreignHistory)
			}
		}
	}
}

// TestStandbyIgnoresForeignTimeline restarts a standby and breaks its stream, which both make it search the archive. It
// is then promoted while the archive is unreachable, and has to replace the skipped file, which was removed meanwhile.
func TestStandbyIgnoresForeignTimeline(t *testing.T) {
	w := newRestoringWorld(t, 1)
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.stop()
	h2.killServer(t)
	w.archiveForeign(2)
	h2.run()
	w.awaitFollows("h2")

	const hidden = "EXISTS (SELECT FROM pg_file_settings WHERE name = 'restore_command' AND setting ~ 'history')"
	w.setFile(historyIn(w.dir, 2), false)
	h1.awaitForeign(0)
	h2.awaitForeign(0)
	h2.waitTrue("SELECT NOT " + hidden)
	w.archiveForeign(2)
	h2.awaitForeign(1)
	h2.waitTrue("SELECT " + hidden + " AND current_setting('restore_command') ~ 'history'")
	w.exec("h1", "SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
	w.awaitFollows("h2")

	w.outage(true)
	h1.agent.timelines.Refresh(t.Context())
	h2.agent.timelines.Refresh(t.Context())
	w.stopFor("h2")
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	w.skipped = 1
	w.adopt("h2")
	w.awaitFollows("h1")
	w.setFile(historyIn(w.dir, 2), false)
	w.outage(false)
	w.awaitArchived(h2, "00000002.history")
	if got, err := os.ReadFile(historyIn(w.dir, 2)); string(got) != foreignHistory {
		t.Errorf("the archive has the history %q (%v), want %q", got, err, foreignHistory)
	}
}

// TestOwnTimelineIsNotForeign archives a timeline while an agent cannot know whether the cluster has begun it.
func TestOwnTimelineIsNotForeign(t *testing.T) {
	w := newRestoringWorld(t, 1)
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	expectNone := func(when string) {
		for name, h := range w.hosts {
			h.agent.timelines.Refresh(t.Context())
			if got := h.agent.Local().ForeignTimelines; len(got) > 0 {
				t.Errorf("%s: %s reports the foreign timelines %v, want none", when, name, got)
			}
		}
	}
	w.stopFor("h2")
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	w.awaitArchived(h2, "00000002.history")
	expectNone("before the adoption")
	w.adopt("h2")
	h1.waitStreaming("h2")
	w.refuse.Store(true)
	w.archiveForeign(3)
	expectNone("without the leader's confirmation")
}

// TestPromotionAfterMissedSkip promotes a standby that has never followed a primary that skipped a number.
func TestPromotionAfterMissedSkip(t *testing.T) {
	w := newRestoringWorld(t, 1)
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	w.awaitFollows("h2")
	h1.stop()
	h1.killServer(t)
	w.do(cluster.Command{
		Kind: cluster.KindAdoptPrimary, Backend: "h1", Timeline: 3, SystemID: w.log.State().SystemID, History: []cluster.Fork{{Timeline: 1, End: 1 << 32}},
	})
	w.do(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Failover, Backend: "h1"})
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseDetach})
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	if l := h2.wait("promoted", func(l *cluster.Local) bool { return l.Server == cluster.ServerPrimary }); l.Timeline != 4 {
		t.Errorf("the new timeline is %d, want 4", l.Timeline)
	}
}

// TestRebuildCommandIgnoresForeignTimeline restores a backup from before the fork of a foreign timeline.
func TestRebuildCommandIgnoresForeignTimeline(t *testing.T) {
	b := newBackedUp(t, 1)
	b.backUp(b.h1.server, "main", "backup")
	b.change()
	b.write("00000002.history", strings.Replace(foreignHistory, "1/0", b.value("h1", "SELECT pg_current_wal_lsn()"), 1), t)
	b.change()
	b.shell(b.tool("main", b.h1.cfg.DataDirectory) + " archive-push " + historyIn(b.dir, 2))
	b.request(false)
	b.finishWithoutCopy()
}
