package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestChecksumsDiffer changes data checksums on the standby only, and promotes it. It checks that the old
// primary is rebuilt rather than rewound.
func TestChecksumsDiffer(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h1")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	change := map[string]string{"on": "--disable", "off": "--enable"}[w.value("h2", "SHOW data_checksums")]
	if err := h2.server.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	if out, err := h2.server.Command(t.Context(), "pg_checksums", change, "--no-sync", "-D", h2.cfg.DataDirectory).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	h2.run()
	h2.waitStreaming("h1")
	h1.killServer(t)
	w.failover("h2")
	h1.waitStreaming("h2")
	if n := h1.stepsOf(t, plan.ActionRebuild); n != 1 {
		t.Errorf("%d copies were made", n)
	}
}

// TestWithoutHotStandby checks that a standby that refuses all logins follows a new primary.
func TestWithoutHotStandby(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 2})
	h2, h3 := w.hosts["h2"], w.hosts["h3"]
	h2.waitStreaming("h1")
	h3.waitStreaming("h1")
	w.exec("h3", "ALTER SYSTEM SET hot_standby = off")
	h3.killServer(t)
	h3.wait("it streams again", func(l *cluster.Local) bool {
		return l.Server == cluster.ServerStarting && l.Task == "" && h3.streams("h1")
	})
	w.hosts["h1"].stop()
	w.hosts["h1"].killServer(t)
	w.failover("h2")
	h3.wait("it follows, and its agent can vouch for that", func(l *cluster.Local) bool { return h3.streams("h2") && l.NoHotStandby && l.Streamed > 0 })
}

// TestFirstCopyKeepsLinkedWAL checks that the first base backup on a host gets a symbolic link for pg_wal if
// its source has one.
func TestFirstCopyKeepsLinkedWAL(t *testing.T) {
	pgtest.Long(t)
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h1")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	target := filepath.Join(t.TempDir(), "wal")
	if err := h2.server.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(h2.cfg.DataDirectory); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(target, 0o700); err != nil {
		t.Fatal(err)
	}
	// Both hosts share one file system in this test, so the source only pretends to use the same path.
	h1.waitLayoutSaved()
	h1.stop()
	pretended := *h1.agent.server.Layout()
	pretended.WALDirectory = target
	h1.agent.server.UseLayout(&pretended)
	// the base backup has the source's socket directory
	h2.cfg.Connect = strings.ReplaceAll(h2.cfg.Connect, "/h2", "/h1")
	h2.run()
	w.recover("h2", false)
	h2.waitStreaming("h1")
	if got, err := os.Readlink(filepath.Join(h2.cfg.DataDirectory, "pg_wal")); got != target {
		t.Errorf("pg_wal links to %q, %v", got, err)
	}
}
