package proxy

import (
	"context"
	"errors"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
)

func TestStartsVacuum(t *testing.T) {
	for sql, want := range map[string]bool{
		"VACUUM": true, " /* a */ -- b\n vacuum (analyze) t": true,
		"SELECT 'vacuum'": false, "vacuums": false, "-- vacuum": false, "": false,
	} {
		parse := pgwire.AppendMessage(nil, pgwire.Parse, []byte("name\x00"+sql+"\x00\x00\x00"))
		if startsVacuum(pgwire.AppendQuery(nil, sql)) != want || startsVacuum(parse) != want {
			t.Errorf("%q: want %v", sql, want)
		}
	}
}

// TestVacuumWaitsForTheCatalog checks that VACUUM waits for a running catalog load. The load holds a snapshot
// from before the client's INSERT until the VACUUM has arrived.
func TestVacuumWaitsForTheCatalog(t *testing.T) {
	holding, release := make(chan struct{}, 1), make(chan struct{})
	slow := make(chan *pgtest.Server, 1) // passes the server to the one catalog load that is made slow
	l := newLeased(t, 0, func(_ *Config, s *Server) {
		if s == nil {
			return
		}
		load := s.cluster.Catalogs.Load
		s.cluster.Catalogs.Load = func(ctx context.Context, database string) (*lb.Catalog, bool, error) {
			select {
			case server := <-slow:
				conn, err := server.Conn(ctx, database, pgtest.MonitorUser)
				if err != nil {
					return nil, false, err
				}
				defer conn.Close(ctx)
				_, err = conn.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
				holding <- struct{}{}
				select {
				case <-release:
				case <-ctx.Done():
				}
				if _, end := conn.Exec(ctx, "COMMIT"); err != nil || end != nil {
					return nil, false, errors.Join(err, end)
				}
			default:
			}
			return load(ctx, database)
		}
	})
	conn := l.client()
	exec := func(sql string) {
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Errorf("%s: %v", sql, err)
		}
	}
	slow <- l.pg.Primary()
	l.cluster.Database(pgtest.AppDatabase).Catalog.Invalidate(false)
	<-holding
	exec("SET synchronous_commit = on; INSERT INTO t SELECT generate_series(1, 1000)")
	vacuumed := make(chan struct{})
	go func() {
		defer close(vacuumed)
		exec("VACUUM t")
	}()
	s := l.all()[0]
	await.Until(t, "VACUUM has arrived", func(context.Context) error {
		s.mu.Lock()
		defer s.mu.Unlock()
		select {
		case <-vacuumed:
		default:
			if !s.io.vacuumHeld {
				return errors.New("it is neither held nor done")
			}
		}
		return nil
	})
	close(release)
	<-vacuumed
	if got := value(t, conn, "SELECT (relallvisible > 0)::text FROM pg_class WHERE relname = 't'"); got != "true" {
		t.Error("VACUUM has marked no page all-visible")
	}
}
