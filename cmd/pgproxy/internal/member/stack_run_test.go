package member

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

// TestDeadClustersDoNotDelayTheStart checks that the wait before the listener opens ends by itself, and not by its
// timeout, for clusters that will never work.
func TestDeadClustersDoNotDelayTheStart(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0") // never accepts a connection
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	m, dir, _ := newTestMember(t, map[string]string{"pgproxy.yaml": fmt.Sprintf(`data_dir: data
health: {timeout: 1m}
clusters:
  - {name: silent, backends: [{name: h1, address: %[1]q}]}
  - {name: patroni, failover: {mode: patroni, patroni: {urls: ["http://%[1]s"]}}}
  - {name: damaged, backends: [{name: h1, address: %[1]q}]}
`, silent.Addr())})
	damaged := filepath.Join(dir, "data/clusters/damaged")
	if err := os.MkdirAll(damaged, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(damaged, "raft.db"), []byte(strings.Repeat("not a database", 10_000)), 0o600); err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	running.Go(func() { _ = m.clusters.Run(ctx) }) // Run never fails
	for _, s := range m.clusters.stacks() {
		if s.awaitStart(ctx); ctx.Err() != nil {
			t.Fatalf("the start waited for the cluster %s", s.name)
		}
	}
}
