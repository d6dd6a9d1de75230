package robustness

import (
	"context"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestCrowdOfReaders has many clients on few server connections alternate reads between a standby and the
// primary. Before each read on the primary, pgproxy must verify that the primary shows everything the client
// saw on the standby. No client may get an error because the standby is slow to respond: each login there
// takes two seconds.
func TestCrowdOfReaders(t *testing.T) {
	const clients, reads = 200, 10
	r := startRig(t, 1, proxytest.Options{Sections: "pool: {mode: transaction, size: 2, wait: 1h}\n"})
	must(t, r.cluster.Primary().Exec(t.Context(), pgtest.AppDatabase, "CREATE TABLE seen (n int); GRANT SELECT ON seen TO app"))
	conns := make([]*pgx.Conn, clients)
	for i := range conns {
		conns[i] = r.connect(t, pgtest.AppUser)
	}
	crowd := func(reads int) {
		var wait sync.WaitGroup
		for _, conn := range conns {
			wait.Go(func() {
				for range reads {
					for _, sql := range []string{"SELECT count(*) FROM seen", "/* pgproxy: primary */ SELECT count(*) FROM seen"} {
						ctx, done := context.WithTimeout(t.Context(), hangTimeout)
						if err := conn.PgConn().Exec(ctx, sql).Close(); err != nil {
							t.Errorf("%s: %v", sql, err)
						}
						done()
					}
				}
			})
		}
		wait.Wait()
	}
	crowd(1) // Open the pool's connections.
	for _, sql := range []string{"ALTER SYSTEM SET post_auth_delay = '2s'", "SELECT pg_reload_conf()"} {
		must(t, r.cluster.Standbys()[0].Exec(t.Context(), "postgres", sql))
	}
	crowd(reads)
}
