package member

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestSilentLeaderDelaysReadinessOnce checks that the waits of /readyz and systemd for the leader do not add up over
// the clusters.
func TestSilentLeaderDelaysReadinessOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &member{}
		newStack := func(name string) *stack {
			deps := provokedDeps(t, "member_lost")
			deps.Reports = func(ctx context.Context) (map[string]cluster.Reported, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return &stack{member: m, name: name, cfg: &configs.Config{}, public: deps.Public()}
		}
		m.main = newStack(configs.MainCluster)
		m.main.running.Store(&activeConfig{Config: &configs.Config{Clusters: make([]configs.ClusterConfig, 20)}})
		entries := make([]*clusterEntry, 20)
		for i := range entries {
			entries[i] = new(clusterEntry)
			entries[i].stack.Store(newStack(fmt.Sprint("c", i)))
		}
		m.clusters.entries.Store(&entries)

		began := time.Now()
		problems, err := m.readiness("")
		if took := time.Since(began); err != nil || len(problems) != 21 || took != leaderPatience {
			t.Errorf("readiness = %q, %v after %v, want 21 problems after %v", problems, err, took, leaderPatience)
		}
		began = time.Now()
		if summary := m.summary(); time.Since(began) != leaderPatience {
			t.Errorf("summary = %q after %v, want it after %v", summary, time.Since(began), leaderPatience)
		}
	})
}
