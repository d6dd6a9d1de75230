package agent

import (
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestPromotionWithFixedSyncNames checks that a server with synchronous_standby_names on its command line is
// still promoted, and that the setting is reported as a missing prerequisite.
func TestPromotionWithFixedSyncNames(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "none")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	if err := h2.server.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	start := h2.server.Command(t.Context(), "pg_ctl", "start", "-w", "-D", h2.cfg.DataDirectory, "-l", h2.cfg.LogFile, "-o", "-c synchronous_standby_names=h9")
	if out, err := start.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	chosen := &cluster.Chosen{Rule: cluster.SyncRule{Method: cluster.SyncFirst, Standbys: 1}, Num: 1, Names: []string{"h2"}}
	w.do(cluster.Command{Kind: cluster.KindGuarantee, Chosen: chosen})
	h1.run()
	h2.run()
	if lacks := h2.agent.Lacks(t.Context()); !slices.ContainsFunc(lacks, func(l string) bool { return strings.Contains(l, "command line") }) {
		t.Errorf("it lacks only %q", lacks)
	}
	s := w.do(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Failover, Backend: "h1"})
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseDetach})
	h2.wait("detached", func(l *cluster.Local) bool { return l.Operation == s.Operation.ID && l.Detached })
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2", Chosen: &cluster.Chosen{Rule: chosen.Rule, Num: 1, Names: []string{"h1"}}})
	h2.wait("promoted", func(l *cluster.Local) bool { return l.Promoted })
}

// TestHandBackRefused checks that the operator's synchronous_standby_names is restored even if the server
// rejects ALTER SYSTEM.
func TestHandBackRefused(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h1")
	h1 := w.hosts["h1"]
	w.do(cluster.Command{Kind: cluster.KindGuarantee, Chosen: &cluster.Chosen{Rule: cluster.SyncRule{Method: cluster.SyncFirst, Standbys: 1}, Num: 1, Names: []string{"h2"}}})
	h1.waitTrue("SELECT current_setting('synchronous_standby_names') <> ''")
	h1.refuseAlterSystem(t)
	w.do(cluster.Command{Kind: cluster.KindGuarantee})
	h1.waitTrue("SELECT current_setting('synchronous_standby_names') = ''")
}
