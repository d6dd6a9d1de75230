package agent

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestRebuildCommandStalls checks that a waiting command is a problem until it reads, or another process writes its files.
func TestRebuildCommandStalls(t *testing.T) {
	b := newBackedUp(t, 1)
	b.h2.stop()
	b.h2.stallTimeout = 2 * time.Second
	b.h2.run()
	b.setCommand("while sleep 0.2; do test ! -s reads || head -c 1000000 /dev/zero >/dev/null; done")
	b.request(false)
	stalled := func(l *cluster.Local) bool {
		return strings.Contains(problem(l, cluster.ProblemRecoveryWaits), "recover h2 --from-primary")
	}
	b.h2.wait("the command stalls", stalled)
	b.write("reads", "yes", t)
	b.h2.wait("reading is progress", func(l *cluster.Local) bool { return !stalled(l) })
	b.write("reads", "", t)
	b.h2.wait("the command stalls again", stalled)
	b.h2.wait("a changed file is progress", func(l *cluster.Local) bool {
		return disk.Write(filepath.Join(b.h2.cfg.DataDirectory+newSuffix, "file"), nil) == nil && !stalled(l)
	})
	b.h2.wait("the command stalls a third time", stalled)
	b.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2", FromPrimary: true})
	b.finish()
	if l := b.h2.agent.Local(); stalled(l) {
		t.Errorf("the problems after the rebuild are %v, want no stall", l.Problems)
	}
}

func TestRebuildCommandStallsInPlace(t *testing.T) {
	b := newBackedUp(t, 1)
	b.h2.stop()
	b.h2.stallTimeout = time.Second
	b.h2.run()
	b.setCommand("sleep 600")
	b.request(true)
	b.h2.wait("the advice repeats --in-place", func(l *cluster.Local) bool {
		return strings.HasSuffix(problem(l, cluster.ProblemRecoveryWaits), "recover h2 --from-primary --in-place")
	})
	b.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2", FromPrimary: true, InPlace: true})
	b.finish()
}
