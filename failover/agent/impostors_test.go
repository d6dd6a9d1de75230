package agent

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestCopyOfStandbyIsFoundOut switches a synchronous standby to its unique name, and then replaces it with a
// copy of its data directory. It checks that the copy is detected as an impostor.
func TestCopyOfStandbyIsFoundOut(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	w.do(cluster.Command{Kind: cluster.KindGuarantee, Chosen: &cluster.Chosen{Rule: cluster.SyncRule{Method: cluster.SyncFirst, Standbys: 1}, Num: 1, Names: []string{"h2"}}})
	h2.stop()
	w.do(cluster.Command{Kind: cluster.KindRenameStandbys, Token: "first"})
	h1.waitTrue("SELECT current_setting('synchronous_standby_names') LIKE '%h2\\_%'")
	// The standby is still synchronous under its plain name, so commits do not block.
	h1.waitTrue("SELECT bool_or(sync_state = 'sync') FROM pg_stat_replication WHERE application_name = 'h2'")
	h2.run()
	h1.wait("the standby has its unique name", func(l *cluster.Local) bool { return l.Renamed })
	g := w.do(cluster.Command{Kind: cluster.KindRenameStandbys}).Guarantee
	h1.waitTrue(fmt.Sprintf(`SELECT current_setting('synchronous_standby_names') = 'FIRST 1 ("%s")'`, g.StandbyName("h2")))
	l := h1.wait("in force", func(l *cluster.Local) bool { return l.Guaranteed == g.ID })
	if len(l.Impostors) > 0 || problem(l, cluster.ProblemSyncChanged) != "" {
		t.Fatalf("the change of names has caused problems: %+v", l.Problems)
	}

	dir := filepath.Join(w.cluster.Dir(), "copy")
	run := func(program string, args ...string) {
		if out, err := h2.server.Command(t.Context(), program, args...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", program, err, out)
		}
	}
	run("pg_basebackup", "-D", dir, "-d", h2.cfg.Connect, "-c", "fast", "--no-sync")
	t.Cleanup(func() { _ = datadir.KillAll(context.Background(), dir) })
	h2.stop()
	if err := h2.server.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(dir+".socket", 0o700); err != nil {
		t.Fatal(err)
	}
	run("pg_ctl", "start", "-w", "-D", dir, "-l", dir+".log", "-o", "-h '' -c wal_retrieve_retry_interval=1s -k "+dir+".socket")
	w.exec("h1", "CREATE TABLE confirmed_by_the_copy ()")
	l = h1.wait("the impostor is reported, and is no follower", func(l *cluster.Local) bool {
		return len(l.Impostors) == 1 && l.Impostors[0].Confirmed && !l.Impostors[0].Pending && l.Guaranteed == 0 && len(l.Followers) == 0
	})
	if !strings.Contains(problem(l, cluster.ProblemImpostor), "h2") {
		t.Errorf("the report is %+v", *l)
	}

	g = w.do(cluster.Command{Kind: cluster.KindImpostor, Backend: "h2", Token: "second"}).Guarantee
	h2.run()
	h1.wait("in force by the real standby", func(l *cluster.Local) bool {
		return l.Guaranteed == g.ID && (len(l.Impostors) == 0 || !l.Impostors[0].Confirmed)
	})
	h2.waitTrue("SELECT to_regclass('confirmed_by_the_copy') IS NOT NULL")
}
