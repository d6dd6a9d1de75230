package proxy

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
)

// TestCancelWhileWaitingForTheCatalog checks that a cancel request is not lost if its statement has not been sent yet.
func TestCancelWhileWaitingForTheCatalog(t *testing.T) {
	var blocked atomic.Bool
	l := newLeased(t, 0, func(_ *Config, s *Server) {
		if s == nil {
			return
		}
		catalogs := s.cluster.Catalogs
		load := catalogs.Load
		catalogs.Check = func(context.Context, string, time.Time, bool) (*lb.Catalog, error) { return nil, nil }
		catalogs.Load = func(ctx context.Context, database string) (*lb.Catalog, bool, error) {
			if blocked.Load() {
				<-ctx.Done()
			}
			return load(ctx, database)
		}
		catalogs.Ping = func(ctx context.Context, _ time.Time) bool { // makes the wait last as long as it can
			<-ctx.Done()
			return true
		}
	})
	conn, entry := l.client(), l.cluster.Database(pgtest.AppDatabase).Catalog
	blocked.Store(true)
	failed := make(chan error, 1)
	entry.Replace(entry.Current().Catalog, catalog.TrustExpired)
	go func() {
		_, err := conn.PgConn().Exec(t.Context(), "SELECT pg_sleep(60)").ReadAll()
		failed <- err
	}()
	s := l.all()[0]
	await.True(t, "the statement has arrived", func() bool { return s.state.Load() != stateIdle })
	if err := conn.PgConn().CancelRequest(t.Context()); err != nil {
		t.Fatal(err)
	}
	if e, ok := errors.AsType[*pgconn.PgError](<-failed); !ok || e.Code != pgerrcode.QueryCanceled {
		t.Errorf("the statement has ended with %v, want SQLSTATE %s", e, pgerrcode.QueryCanceled)
	}
}
