package pool

import (
	"context"
	"testing"
	"testing/synctest"
)

// TestAcquireExactWaitsForAsk checks that a schema check does not take the connection away from a client that needs
// its value of currval.
func TestAcquireExactWaitsForAsk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp := newPipePools(testSettings(transactionPool()), oneBackend(0))
		defer pp.shutdown()
		r, b := testRequest("u"), pp.backend(0)
		first := pp.wantOn(0, r)
		id, uses := first.lc.ID, first.lc.Uses
		pp.Release(first.lc, true)
		c, err := pp.borrow(b, r.User.Database)
		if err != nil {
			t.Fatal(err)
		}
		exact := pp.ask(r, func(ctx context.Context) (*LeasedConn, error) { return pp.AcquireExact(ctx, b, r, id, uses), nil })
		synctest.Wait()
		pp.locked(func() []*BackendConn { return c.userPool.pool.grantOrKeep(c) })
		pp.endBorrowing(c)
		if synctest.Wait(); !exact.done.Load() || exact.lc == nil {
			t.Fatalf("done %v with the connection %v, want the connection %d", exact.done.Load(), exact.lc, id)
		}
		pp.Release(exact.lc, true)
	})
}
