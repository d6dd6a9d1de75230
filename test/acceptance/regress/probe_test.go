package regress

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// A catalogProbe finds out whether pgproxy's catalog of the database is current. Only then does a transaction with
// one of pgproxy's SHOW commands stay unopened. The probe adds nothing to the counts of pool.prepare.
type catalogProbe struct {
	t     *testing.T
	proxy *proxytest.Proxy

	mu      sync.Mutex
	conn    *pgconn.PgConn
	counted int // unopened transactions that were probes
}

func newCatalogProbe(t *testing.T, p *proxytest.Proxy) *catalogProbe {
	t.Helper()
	conn, err := pgconn.Connect(t.Context(), p.DSN("regression", pgtest.Superuser))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return &catalogProbe{t: t, proxy: p, conn: conn}
}

// await returns when the catalog is current, or the test has failed.
func (c *catalogProbe) await() {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.proxy.Metric(c.t, proxytest.UnopenedTransactions)
	if err := await.Poll(c.t.Context(), "pgproxy has reloaded its catalog", func(ctx context.Context) error {
		if c.t.Failed() {
			return nil
		}
		for _, sql := range []string{"BEGIN", "SHOW pool_version", "COMMIT"} {
			if err := c.conn.Exec(ctx, sql).Close(); err != nil {
				return await.Stop(fmt.Errorf("probe: %s: %w", sql, err))
			}
		}
		if c.proxy.Metric(c.t, proxytest.UnopenedTransactions) > before {
			c.counted++
			return nil
		}
		// pgproxy reloads sooner for a session that calls an unknown function. The call fails.
		_ = c.conn.Exec(ctx, "SELECT no_such_function()").Close()
		return errors.New("the probe's transaction was opened on a server")
	}, await.Every(30*time.Millisecond)); err != nil {
		c.t.Error(err) // this is not the test's goroutine
	}
}
