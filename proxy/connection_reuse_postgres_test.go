package proxy

import (
	"fmt"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestNoLoginForWhatCanBeCleaned checks that a connection that can be reset is reused instead of replaced,
// even while the schema changes.
func TestNoLoginForWhatCanBeCleaned(t *testing.T) {
	const size = 3
	l := newShared(t, func(cfg *Config, _ *Server) {
		cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, size
		cfg.Auth.StatsUsers = []string{pgtest.AppUser}
	})
	clients := make([]*pgx.Conn, 2*size)
	for i := range clients {
		clients[i] = l.client()
	}
	var all sync.WaitGroup
	for i, c := range clients {
		all.Go(func() {
			for round := range 5 {
				for _, sql := range []string{
					fmt.Sprintf("CREATE TABLE made%d_%d (n serial PRIMARY KEY, a text)", i, round),
					fmt.Sprintf("INSERT INTO made%d_%d (a) VALUES ('x')", i, round),
					fmt.Sprintf("SET work_mem = '%dMB'", round+1),
					fmt.Sprintf("UPDATE made%d_%d SET a = 'y'", i, round),
				} {
					if _, err := c.Exec(t.Context(), sql); err != nil {
						t.Errorf("%s: %v", sql, err)
					}
				}
			}
		})
	}
	all.Wait()
	if n := l.cluster.Pools.Logins(); n[pool.LoginDemand] == 0 || n[pool.LoginLeftover]+n[pool.LoginUnsuitable]+n[pool.LoginLost] > 0 {
		t.Errorf("logins by reason: %v, want none in the place of a connection that can be cleaned", n)
	}
	l.wantCounted(len(clients), len(clients)*5*4)
}
